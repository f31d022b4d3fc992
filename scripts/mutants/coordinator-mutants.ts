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
    name: 'txn-no-patient-coordinator',
    breaks: 'A coordinator aborts a round whose commit may still be applied (T3)',
    file: `${directory}/round.ts`,
    find: "if (outcome.kind === 'unknown')",
    replace: "if (outcome.kind === 'unknown' && abort({ kind: 'conflict' }))",
    checks: safety('T3'),
  },
  {
    name: 'late-read-aborts-a-commit',
    breaks: 'A read that fails after the commit is proposed aborts the participants (T3)',
    file: `${directory}/round.ts`,
    find: 'if (!this.isProposed) this.release(',
    replace: 'this.release(',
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
    name: 'txn-no-barrier',
    breaks: 'A new leader reports a round as aborted before it has applied its commit (T5)',
    file: `${directory}/coordinator.ts`,
    find: 'group.readIndex({ lease: false }, resolve);',
    replace: "resolve({ kind: 'ready', index: 0, isLeaseValid: () => true });",
    checks: safety('T5'),
  },
  {
    name: 'txn-no-leader-check',
    breaks: "A follower reports its leader's running round as aborted (T5)",
    file: `${directory}/coordinator.ts`,
    find: 'if (!group.isLeader || group.term !== term)',
    replace: 'if (group.term !== term)',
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
    file: `${directory}/slot-reader.ts`,
    find: "if (vote !== 'valid') calls.fail(",
    replace: 'if (vote === undefined) calls.fail(',
    checks: safety('T8'),
  },
  {
    name: 'round-commits-an-ended-job',
    breaks: 'A transaction commits after its caller was told that nothing was applied (D04)',
    file: `${directory}/round.ts`,
    find: 'call.ended === true',
    replace: 'call.ended === undefined',
    checks: safety('D04'),
  },
  {
    name: 'round-sees-a-slot-change',
    breaks: 'A job continues although it has read one slot in two states (T8)',
    file: `${directory}/slot-reader.ts`,
    find: ' || known.snapshot.change !== change',
    replace: '',
    checks: safety('T8'),
  },
];
