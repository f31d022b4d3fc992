/** Mutants of ordered pipelines, and of blocking commands over several slots. */
import { tests, type Mutant } from './mutant.js';

const pipelineTests = tests('resp/connection/ordered-pipelines');
const snapshotTests = tests('router/snapshot-read');
const onePhaseTests = tests('shard/one-phase-commit');
const blockingTests = tests('resp/execution/blocking-any-keys');
const blockedRoundJobs = 'src/shard/executor/rounds/blocked-round-jobs.ts';

export const plainPortMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'pipeline-ordered-by-slot',
    breaks: 'A pipelined command overtakes one on another slot (D178)',
    file: 'src/resp/connection/connection.ts',
    find: 'this.isOrdered || this.database !== 0',
    replace: 'this.database !== 0',
    checks: [pipelineTests],
  },
  {
    name: 'pipeline-overtakes-upgrade',
    breaks: 'A command overtakes one that started before `cluster upgrade` (D178)',
    file: 'src/resp/connection/connection.ts',
    find: 'publishes || startsOrder',
    replace: 'publishes',
    checks: [pipelineTests],
  },
  {
    name: 'snapshot-sees-later-write',
    breaks: 'MGET mixes old and new values (D191)',
    file: 'src/shard/key-check.ts',
    find: 'value.revision <= change && !isDue',
    replace: '!isDue',
    checks: [snapshotTests],
  },
  {
    name: 'snapshot-sees-later-delete',
    breaks: 'MGET mixes old values and later deletes (D191)',
    file: 'src/shard/key-check.ts',
    find: 'position?.revision === change',
    replace: 'position !== undefined',
    checks: [snapshotTests],
  },
  {
    name: 'one-phase-ignores-level',
    breaks: 'A node of version 0.2.0 receives a one-phase commit (T10)',
    file: 'src/resp/execution/string-writes.ts',
    find: '!keepsConnectionOrder(context) || context.client',
    replace: "context.plainOrder !== 'connection' || context.client",
    checks: [tests('resp/execution/string-writes')],
  },
  {
    name: 'coalesced-increments-reply-total',
    breaks: 'Pipelined increments of one key all reply with its final value',
    file: 'src/resp/execution/write-coalescing.ts',
    find: 'result.value - getDelta(total) + getDelta(soFar)',
    replace: 'result.value + 0 * getDelta(total)',
    checks: [tests('resp/execution/string-writes')],
  },
  {
    name: 'coalesced-increments-round',
    breaks: 'A pipelined increment replies with a rounded value',
    file: 'src/resp/execution/write-coalescing.ts',
    find: 'earlier.delta * later.delta >= 0 && ',
    replace: '',
    checks: [tests('resp/execution/string-writes')],
  },
  {
    name: 'one-phase-ignores-locks',
    breaks: 'MSET writes to a slot that a transaction has locked (T10)',
    file: 'src/shard/apply/command-applier.ts',
    find: '(slot) => state.locks.has(slot)',
    replace: '() => false',
    checks: [onePhaseTests],
  },
  {
    name: 'one-phase-ignores-freeze',
    breaks: 'MSET writes to a slot that is changing owner (T10)',
    file: 'src/shard/apply/write-slot.ts',
    find: 'isServing(finder.slotState(slot)) && !isBlocked(slot)',
    replace: '!isBlocked(slot)',
    checks: [onePhaseTests],
  },
  {
    name: 'pipeline-fails-with-dead-shard',
    breaks: 'A dead shard fails the pipelined commands that do not need it (D179)',
    file: 'src/resp/connection/command-batch.ts',
    find: 'isOrdered && mayNeedOtherSlots',
    replace: '!isOrdered && mayNeedOtherSlots',
    checks: [pipelineTests],
  },
  {
    name: 'probes-for-disconnected-client',
    breaks: 'A failed pipeline adds to the overload although its client has left',
    file: 'src/resp/connection/command-batch.ts',
    find: 'if (context.client.socket.destroyed) return;',
    replace: '',
    checks: [pipelineTests],
  },
  {
    name: 'pipeline-repeated-after-unknown',
    breaks: 'A pipeline with an unknown outcome is executed again (D04)',
    file: 'src/resp/connection/command-batch.ts',
    find: "failure.outcome === 'notApplied' || entries.every(isRead)",
    replace: "failure.outcome === 'notApplied' || entries.some(isRead)",
    checks: [pipelineTests],
  },
  {
    name: 'round-pops-for-disconnected-client',
    breaks: 'A round pops an element for a client that has disconnected (D66)',
    file: blockedRoundJobs,
    find: 'call.ended === true || signal?.aborted === true',
    replace: 'call.ended === true || signal === null',
    checks: [blockingTests],
  },
  {
    name: 'round-wakes-after-later-commands',
    breaks: 'A later command takes the element that a transaction pushed for a blocked client',
    file: 'src/shard/executor/optimistic-executor.ts',
    find: 'queue.unshift(job);',
    replace: 'queue.push(job);',
    checks: [tests('shard/executor/round-wakeups')],
  },
  {
    name: 'failed-waiter-keeps-wakeup',
    breaks: 'Clients stay blocked beside an element if the woken one fails',
    file: blockedRoundJobs,
    find: 'for (const key of blocking.keys) this.wakeFirst(key);',
    replace: 'this.woken.delete(waiter);',
    checks: [blockingTests],
  },
  {
    name: 'push-wakes-all-waiters',
    breaks: 'A few elements make all blocked clients run',
    file: blockedRoundJobs,
    find: 'isPopped ? value.size : Infinity',
    replace: 'isPopped ? 100 * value.size : Infinity',
    checks: [blockingTests],
  },
];
