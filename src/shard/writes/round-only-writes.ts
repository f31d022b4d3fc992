/**
 * Finds the writes that must run as a transaction (a round) during an upgrade. The log entries of 0.6.0 cannot
 * keep a counter's lease or a put's expiry (transactions/grpc/kept-leases.ts). Other increments stay fast.
 *
 * Invariant: no increment is logged for a key that may have a lease when the entry is applied. For example,
 * an increment needs a round while a put with a lease is in flight, although the stored value has none yet.
 */
import { toMapKey } from '../../runtime/bytes.js';
import { decodeValue } from '../apply/codecs/value-codec.js';
import type { Write } from '../apply/command.js';
import { findLease, keepsExpiry, listOperations } from '../apply/commands/write-slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isServing } from '../migration/slot-state.js';

export class RoundOnlyWrites {
  private readonly machine: ShardMachine;
  /** The number of unanswered puts that attach each key to a lease. */
  private readonly attachCounts = new Map<string, number>();

  constructor(machine: ShardMachine) {
    this.machine = machine;
  }

  /** Returns for each write of a request whether it needs a round. */
  classify(writes: readonly Write[]): readonly boolean[] {
    const endAttaches = this.beginAttaches(writes);
    try {
      return writes.map(({ operation }) =>
        listOperations(operation).some(
          (each) => keepsExpiry(each) || (each.kind === 'increment' && this.mayHaveLease(each.key)),
        ),
      );
    } finally {
      endAttaches();
    }
  }

  /** Treats the keys of puts with a lease as leased while those are in flight. Call the result once they are answered. */
  beginAttaches(writes: readonly Write[]): () => void {
    const names = writes
      .flatMap(({ operation }) => listOperations(operation))
      .flatMap((each) => (findLease(each) === undefined ? [] : [toMapKey(each.key)]));
    const add = (delta: number): void => {
      for (const name of names) {
        const count = (this.attachCounts.get(name) ?? 0) + delta;
        if (count === 0) this.attachCounts.delete(name);
        else this.attachCounts.set(name, count);
      }
    };
    add(1);
    return () => add(-1);
  }

  private mayHaveLease(key: Uint8Array): boolean {
    const { machine } = this;
    const slot = machine.findSlot(key);
    // A slot that is migrating here may bring a leased key that is not stored yet.
    if (this.attachCounts.has(toMapKey(key)) || !isServing(machine.live.slotState(slot)))
      return true;
    const found = machine.engine.getManyWithinBytes([machine.valueKey(slot, key)], Infinity);
    if (!(found instanceof Promise))
      return found[0] instanceof Uint8Array && decodeValue(found[0]).lease !== undefined;
    // The disk is slow or has failed. The round reads the key again, and reports any error.
    found.catch(() => undefined);
    return true;
  }
}
