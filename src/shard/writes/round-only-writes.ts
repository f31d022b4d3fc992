/**
 * Finds the writes that must run as a transaction (a round) during an upgrade. The log entries of 0.6.0 cannot
 * keep a counter's lease or a put's expiry (transactions/grpc/kept-leases.ts), and their increments accept
 * the value `-0`. Other increments stay fast.
 *
 * Invariant: no increment is logged for a key that may have a lease, or hold `-0`, when the entry is applied. For
 * example, an increment needs a round while a put with a lease is in flight, although the stored value has none yet.
 */
import { toMapKey } from '../../runtime/bytes.js';
import { decodeValue } from '../apply/codecs/value-codec.js';
import type { LeaseId, Write } from '../apply/command.js';
import { keepsLease, type Mutation } from '../apply/commands/optimistic-commit.js';
import { keepsExpiry, listOperations } from '../apply/commands/write-slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isServing } from '../migration/slot-state.js';

const negativeZero = Buffer.from('-0');

/**
 * Returns true if a Redis command must make this change in a transaction: it keeps a lease, or stores `-0`.
 * A transaction blocks its slot, so a concurrent INCR waits, and then finds the `-0` and refuses it.
 */
export function isRoundOnly(mutation: Mutation): boolean {
  return keepsLease(mutation) || (mutation.kind === 'store' && negativeZero.equals(mutation.value));
}

/** Returns true if an increment in the log format of 0.6.0 would drop this value's lease, or read `-0` as 0. */
function isUnsafeCounter(bytes: Uint8Array, lease: LeaseId | undefined): boolean {
  return lease !== undefined || negativeZero.equals(bytes);
}

export class RoundOnlyWrites {
  private readonly machine: ShardMachine;
  /** For each key, the number of puts in flight that attach it to a lease or store `-0`. */
  private readonly unsafePutCounts = new Map<string, number>();

  constructor(machine: ShardMachine) {
    this.machine = machine;
  }

  /** Returns for each write of a request whether it needs a round. */
  classify(writes: readonly Write[]): readonly boolean[] {
    const endPuts = this.beginPuts(writes);
    try {
      return writes.map(({ operation }) =>
        listOperations(operation).some(
          (each) => keepsExpiry(each) || (each.kind === 'increment' && this.mayBeUnsafe(each.key)),
        ),
      );
    } finally {
      endPuts();
    }
  }

  /**
   * Tracks the puts that attach a lease or store `-0`, because storage does not show them until they are applied.
   * Call the returned function once they are answered.
   */
  beginPuts(writes: readonly Write[]): () => void {
    const names = writes
      .flatMap(({ operation }) => listOperations(operation))
      .flatMap((each) =>
        each.kind === 'put' && isUnsafeCounter(each.value, each.lease) ? [toMapKey(each.key)] : [],
      );
    const add = (delta: number): void => {
      for (const name of names) {
        const count = (this.unsafePutCounts.get(name) ?? 0) + delta;
        if (count === 0) this.unsafePutCounts.delete(name);
        else this.unsafePutCounts.set(name, count);
      }
    };
    add(1);
    return () => add(-1);
  }

  private mayBeUnsafe(key: Uint8Array): boolean {
    const { machine } = this;
    const slot = machine.findSlot(key);
    // A slot that is migrating here may bring a key that is not stored yet.
    if (this.unsafePutCounts.has(toMapKey(key)) || !isServing(machine.live.slotState(slot)))
      return true;
    const found = machine.engine.getManyWithinBytes([machine.valueKey(slot, key)], Infinity);
    if (!(found instanceof Promise)) {
      const stored = found[0] instanceof Uint8Array ? decodeValue(found[0]) : undefined;
      return stored !== undefined && isUnsafeCounter(stored.bytes, stored.lease);
    }
    // The disk is slow or has failed. The round reads the key again, and reports any error.
    found.catch(() => undefined);
    return true;
  }
}
