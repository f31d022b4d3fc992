/** Mutants of the coordinator of transactions. Those named `txn-no-...` remove a rule of the protocol. */
import { tests, type Mutant, type TestCheck } from './mutant.js';

const directory = 'src/shard/transactions/coordinator';
const safety = (titles: string): readonly TestCheck[] => [
  tests('shard/transactions/coordinator-safety', titles),
];

export const coordinatorMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'txn-no-all-votes',
    breaks: 'A round commits when its first participant has prepared (T3)',
    file: `${directory}/round.ts`,
    find: 'await Promise.all(prepares);',
    replace: 'await Promise.race([Promise.all(prepares), ...prepares]);',
    checks: safety('T3'),
  },
  {
    name: 'txn-no-pending',
    breaks: 'A coordinator reports the round that it is running as aborted (T5)',
    file: `${directory}/coordinator.ts`,
    find: '(isRunning || round.generation',
    replace: '((isRunning && isCommitted) || round.generation',
    checks: safety('T5'),
  },
  {
    name: 'txn-no-keep',
    breaks: 'A decision is forgotten although a participant has not finished (T6)',
    file: `${directory}/decisions.ts`,
    find: '() => unfinished.set(shard, false),',
    replace: '() => unfinished.delete(shard),',
    checks: safety('T6'),
  },
  {
    name: 'txn-no-check',
    breaks: 'A read-only transaction returns values that have changed since it read them (T8)',
    file: `${directory}/read-check.ts`,
    find: "if (vote !== 'valid') calls.fail(",
    replace: 'if (vote === undefined) calls.fail(',
    checks: safety('T8'),
  },
  {
    name: 'round-commits-an-ended-job',
    breaks: 'A transaction commits after its caller was told that nothing was applied (D240)',
    file: `${directory}/round.ts`,
    find: 'if (!isReadOnly && !isBlocking) call.markMayHaveApplied();',
    replace: 'if (!isReadOnly && !isBlocking) call.markNotApplied();',
    checks: [tests('shard/transactions/caller-isolation', 'D240')],
  },
  {
    name: 'repeated-round-takes-new-jobs',
    breaks: 'One transaction makes all others conflict without end (D241)',
    file: `${directory}/settlement.ts`,
    find: 'queue.regroupAfterConflict(entries);',
    replace: '',
    checks: [tests('shard/transactions/caller-isolation', 'D241')],
  },
  {
    name: 'session-drops-many-results',
    breaks: 'The retry of a large transaction fails although it has committed (D242)',
    file: 'src/shard/apply/sessions/sessions.ts',
    find: 'isKeptWhole || ',
    replace: '',
    checks: [tests('shard/transactions/grpc/retries', 'D242')],
  },
  {
    name: 'merged-batch-waits-for-a-lock',
    breaks: 'A locked key delays the other callers of its batch (D243)',
    file: 'src/shard/slot-waits/slot-turns.ts',
    find: 'isMerged ? mergedWaitMsMax : slotWaitMsMax',
    replace: 'slotWaitMsMax',
    checks: [tests('router/merged-requests', 'D243')],
  },
  {
    name: 'expired-write-is-always-resent',
    breaks: 'A write that may have been applied is sent again in a new session (D244)',
    file: 'src/client/kv-client.ts',
    find: "error.outcome !== 'notApplied' || ",
    replace: '',
    checks: [tests('client/shard-isolation', 'D244')],
  },
];
