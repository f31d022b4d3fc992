/** Mutants of the reads, backups and shard removals that must respect transactions. */
import { tests, type Mutant } from './mutant.js';

const readTests = tests('shard/transactions/locked-reads');

export const lockGateMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'txn-no-reads-wait',
    breaks: 'A locked slot is read (T2)',
    file: 'src/shard/read-gate.ts',
    find: 'return locks.size > 0 && locks.has(slot);',
    replace: 'return locks.size < 0 && locks.has(slot);',
    checks: [readTests],
  },
  {
    name: 'lock-unchecked-before-get',
    breaks: 'A get returns a value from before the finish (T2)',
    file: 'src/shard/shard-reads.ts',
    find: 'const hadLocks = machine.locks.size > 0;',
    replace: 'const hadLocks = machine.locks.size < 0;',
    checks: [readTests],
  },
  {
    name: 'lock-unchecked-after-get',
    breaks: 'A get hides a key whose expiry a transaction removes (T2)',
    file: 'src/shard/shard-reads.ts',
    find: 'const hasLocks = machine.locks.size > 0;',
    replace: 'const hasLocks = machine.locks.size < 0;',
    checks: [readTests],
  },
  {
    name: 'lock-unchecked-after-job',
    breaks: 'A Redis read hides a key whose expiry a transaction removes (T2)',
    file: 'src/shard/executor/read-only-executor.ts',
    find: 'if (!gate.isLocked(slot)) return {',
    replace: 'if (slot >= 0) return {',
    checks: [readTests],
  },
  {
    name: 'range-ignores-locks',
    breaks: 'A range misses an acknowledged transaction (T2)',
    file: 'src/shard/views/shard-view.ts',
    find: 'if (machine.locks.size > 0) await',
    replace: 'if (machine.locks.size < 0) await',
    checks: [readTests],
  },
  {
    name: 'range-waits-for-later-rounds',
    breaks: 'A range never opens on a busy shard (D172)',
    file: 'src/shard/views/shard-view.ts',
    find: 'if (machine.locks.size > 0) await',
    replace: 'while (machine.locks.size > 0) await',
    checks: [tests('shard/transactions/locked-reads', 'always locked')],
  },
  {
    name: 'range-expires-locked-keys',
    breaks: 'A range hides a key whose expiry a transaction removes (D173)',
    file: 'src/shard/views/shard-view.ts',
    find: ' ?? machine.locks.get(slot)?.preparedAtMs',
    replace: '',
    checks: [readTests],
  },
  {
    name: 'txn-no-removal-waits',
    breaks: 'A shard is removed with its decision records (T6)',
    file: 'src/cluster/shard-removal.ts',
    find: 'usage.decisionRecords > 0',
    replace: 'usage.decisionRecords < 0',
    checks: [tests('cluster/shard-removal')],
  },
];
