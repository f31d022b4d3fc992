/** Mutants of leases and of `quorate recover advance`. */
import { tests, type Mutant } from './mutant.js';

const applierTests = tests('shard/expiry/leases/lease-applier');
const timerTests = tests('shard/expiry/leases/lease-timers');
const checkpointTests = tests('shard/expiry/leases/lease-checkpoints');
const advanceTests = tests('shard/expiry/leases/advance');

export const leaseMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'expiry-beats-a-renewal',
    breaks: 'A lease expires although a renewal precedes the expiry in the log (L1)',
    file: 'src/shard/expiry/leases/lease-timers.ts',
    find: 'ifRenewal: renewal }',
    replace: 'ifRenewal: 0 * renewal }',
    checks: [timerTests],
  },
  {
    name: 'renewal-keeps-checkpoint',
    breaks: 'A renewal in a locked slot is acknowledged although its checkpoint remains (D567)',
    file: 'src/shard/expiry/leases/unlogged-renewals.ts',
    find: 'if (!(await checkpointer.clear(key))) return undefined;',
    replace: 'await checkpointer.clear(key);',
    checks: [checkpointTests],
  },
  {
    name: 'renewal-overtakes-checkpoint',
    breaks: 'A checkpoint commits after the renewal that should have cleared it (D567)',
    file: 'src/shard/expiry/leases/lease-checkpointer.ts',
    find: 'await this.submitted.get(toMapKey(key));',
    replace: '',
    checks: [checkpointTests],
  },
  {
    name: 'timer-resumes-during-renewal',
    breaks: 'A timer resumes from the checkpoint that a renewal is clearing (D567)',
    file: 'src/shard/expiry/leases/lease-checkpointer.ts',
    find: ' || this.renewalCounts.has(toMapKey(timer.key))',
    replace: '',
    checks: [checkpointTests],
  },
  {
    name: 'checkpoint-outlives-renewal',
    breaks: 'A checkpoint shortens a lease that was renewed since (D567)',
    file: 'src/shard/expiry/leases/lease-checkpointer.ts',
    find: 'renewal === timer.renewal',
    replace: 'renewal <= timer.renewal',
    checks: [checkpointTests],
  },
  {
    name: 'checkpoint-before-catch-up',
    breaks: 'A new leader uses a checkpoint that an unapplied entry clears (D568)',
    file: 'src/shard/expiry/leases/lease-checkpointer.ts',
    find: 'machine.appliedTerm === group.term',
    replace: 'machine.appliedTerm <= group.term',
    checks: [checkpointTests],
  },
  {
    name: 'late-checkpoint-import',
    breaks: 'A repeated migration step restores a cleared checkpoint (D569)',
    file: 'src/shard/apply/leases/stored-checkpoints.ts',
    find: 'ownership === SlotOwnership.ready && migration?.id === id',
    replace: 'ownership === SlotOwnership.owned || migration?.id === id',
    checks: [checkpointTests],
  },
  {
    name: 'lease-deletes-a-detached-key',
    breaks: 'A lease deletes a key that its transaction wrote again without it (D158)',
    file: 'src/shard/apply/leases/lease-codec.ts',
    find: ' && value.ordinal === member.ordinal',
    replace: '',
    checks: [applierTests],
  },
  {
    name: 'counter-outlives-its-lease',
    breaks: 'A lease does not delete a key that has kept it (D915)',
    file: 'src/shard/apply/leases/lease-codec.ts',
    find: 'if (value?.isLeaseKept === true)',
    replace: 'if (value?.isLeaseKept === true && value.revision === member.revision)',
    checks: [tests('shard/expiry/leases/kept-leases', 'D915')],
  },
  {
    name: 'old-increment-keeps-its-lease',
    breaks: 'An increment of level 8 has another effect than in release 0.6.0 (D916)',
    file: 'src/shard/apply/commands/slot-write-applier.ts',
    find: 'store.keepsLeases ? old?.lease : undefined',
    replace: 'old?.lease',
    checks: [tests('shard/expiry/leases/kept-leases', 'D916')],
  },
  {
    name: 'increment-overtakes-its-lease',
    breaks: 'At level 8, an increment detaches a key whose put is still in flight (D1140)',
    file: 'src/shard/writes/shard-writes.ts',
    find: 'roundOnly?.beginAttaches(writes)',
    replace: 'roundOnly?.beginAttaches([])',
    checks: [tests('shard/expiry/leases/kept-leases', 'D1140')],
  },
  {
    name: 'round-ignores-buffered-sessions',
    breaks: 'An increment is applied again when its retry runs in a round (D1141)',
    file: 'src/shard/executor/job-receipts.ts',
    find: 'machine.sessionBuffer.find(sessionId)',
    replace: 'machine.sessionBuffer.find(key)',
    checks: [tests('shard/expiry/leases/kept-leases', 'D1141')],
  },
  {
    name: 'attached-key-changes-its-revision',
    breaks: 'At level 8, a staged round gives a key another revision than its lease lists (D916)',
    file: 'src/shard/transactions/redis/redis-round-executor.ts',
    find: 'needsWholeChanges: true',
    replace: 'needsWholeChanges: false',
    checks: [tests('shard/expiry/leases/kept-leases', 'D916')],
  },
  {
    name: 'advance-during-a-migration',
    breaks: 'Advancing a migrating slot leaves a gap that its target waits for (D160)',
    file: 'src/shard/apply/commands/apply-advance.ts',
    find: 'slotState.ownership === SlotOwnership.owned',
    replace: 'slotState.ownership !== SlotOwnership.absent',
    checks: [advanceTests],
  },
];
