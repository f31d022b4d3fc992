/**
 * Renews leases whose slot takes no writes at the moment, so that a long transaction or script on
 * other keys of the slot cannot end them.
 *
 * Invariant: the leader acknowledges such a renewal only if it has restarted the lease's timer
 * while no expiry was under way, has then confirmed its term, and has then found the lease outside
 * the footprint of any lock. Every later leader or owner of the slot starts a full TTL unless it finds a
 * lease checkpoint, so the renewal needs a log entry only if it must clear one.
 * test/models/renewal.pml checks that each of these steps is necessary.
 */
import type { Group } from '../../../group/group.js';
import { toKvError } from '../../../wire/status.js';
import { decodeValue } from '../../apply/codecs/value-codec.js';
import type { LeaseId } from '../../apply/command.js';
import { findLeaseIn } from '../../apply/leases/lease-applier.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import type { SlotTurns } from '../../slot-waits/slot-turns.js';
import type { ReadGate } from '../../reads/read-gate.js';
import { checkOwnershipAfterRead } from '../../reads/shard-reads.js';
import type { ShardWrites } from '../../writes/shard-writes.js';
import type { WriteRequest } from '../../writes/write-request.js';
import type { LeaseCheckpointer } from './lease-checkpointer.js';
import type { LeaseTimers } from './lease-timers.js';

export interface UnloggedRenewalsOptions {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly turns: SlotTurns;
  readonly timers: LeaseTimers;
  readonly checkpointer: LeaseCheckpointer;
  readonly writes: ShardWrites;
  readonly nowMs: () => number;
}

export class UnloggedRenewals {
  private readonly options: UnloggedRenewalsOptions;

  constructor(options: UnloggedRenewalsOptions) {
    this.options = options;
  }

  /** Takes over the request and returns true if it is a renewal that would have to wait for its slot. */
  tryRenew(request: WriteRequest): boolean {
    const { machine, turns, timers } = this.options;
    const operation = request.writes[0]?.operation;
    if (operation?.kind !== 'renew' || request.writes.length > 1) return false;
    if (!turns.mustWriteWait(machine.findSlot(operation.key))) return false;
    if (!timers.restart(operation)) return false;
    this.answer(operation, request).catch((error: unknown) => {
      request.done(toKvError(error), undefined);
    });
    return true;
  }

  private async answer(lease: LeaseId, { writes, call, done }: WriteRequest): Promise<void> {
    const { machine, gate, nowMs, checkpointer } = this.options;
    const ttlMs = await checkpointer.suspendDuring(lease.key, () => this.readTtl(lease));
    if (ttlMs !== undefined)
      done(undefined, {
        logTimeMs: nowMs(),
        results: [{ kind: 'renew', ttlMs }],
        getPositions: (key) => gate.getPositions(machine.findSlot(key), 0),
      });
    // In all other cases, fall back to a logged renewal, which also produces the right error.
    else if (!call.ended) this.options.writes.write(writes, call, done);
  }

  /** Returns the lease's TTL if the lease certainly exists, has no checkpoint, and this replica still leads in its term. */
  private async readTtl({ key, revision }: LeaseId): Promise<number | undefined> {
    const { group, machine, gate, checkpointer } = this.options;
    const { term } = group;
    await gate.waitForReadIndex();
    if (!(await checkpointer.clear(key))) return undefined;
    const slot = machine.findSlot(key);
    if (gate.isKeyLocked(slot, key)) return undefined;
    const state = machine.live.slotState(slot);
    const [stored] = await machine.engine.getMany([machine.valueKey(slot, key, state)]);
    // A read index also succeeds on a deposed leader, through the new one.
    if (!group.isLeader || group.term !== term) return undefined;
    // The promoted cluster would not know of this renewal.
    if (machine.isClosed) return undefined;
    if (checkOwnershipAfterRead(machine, { key, slot, state }) !== undefined) return undefined;
    return findLeaseIn(stored && decodeValue(stored), revision)?.ttlMs;
  }
}
