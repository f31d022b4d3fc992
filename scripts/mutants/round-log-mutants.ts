/** Mutants of the log commands of two-phase commit, and of the locks that `apply` respects. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('shard/apply/transactions/round-applier')];

export const roundLogMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'txn-no-change',
    breaks: 'A part is valid although its slot has changed (T1)',
    file: 'src/shard/apply/transactions/part-applier.ts',
    find: '  if (state.slot(slot).change !== part.change) return false;\n',
    replace: '',
    checks,
  },
  {
    name: 'txn-no-read-lock',
    breaks: 'A slot that a round has only read is not locked (T2)',
    file: 'src/shard/apply/transactions/lock-table.ts',
    find: 'for (const slot of prepared.slots) this.bySlot.set(',
    replace:
      'for (const { slot, changes } of prepared.parts) if (changes.length > 0) this.bySlot.set(',
    checks,
  },
  {
    name: 'txn-no-id',
    breaks: 'A finish unlocks the slots of another round (T4)',
    file: 'src/shard/apply/transactions/round-applier.ts',
    find: 'const prepared = state.locks.find(round);',
    replace: 'const prepared = state.locks.find(round) ?? [...state.locks.rounds()][0];',
    checks,
  },
  {
    name: 'txn-no-session',
    breaks: 'A commit applies a request whose session has its result (T7)',
    file: 'src/shard/apply/transactions/part-applier.ts',
    find: 'return yield* areRequestsNew(state, part);',
    replace: 'return true;',
    checks,
  },
];
