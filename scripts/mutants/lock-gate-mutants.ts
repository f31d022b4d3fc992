/** Mutants of the reads, backups and shard removals that must respect transactions. */
import { tests, type Mutant } from './mutant.js';

const readTests = tests('shard/transactions/locked-reads');
const drainTests = tests('shard/transactions/draining');

export const lockGateMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'range-waits-for-later-rounds',
    breaks: 'A range never opens on a busy shard (D172)',
    file: 'src/shard/reads/views/shard-view.ts',
    find: 'if (machine.locks.size > 0) await',
    replace: 'while (machine.locks.size > 0) await',
    checks: [tests('shard/transactions/locked-reads', 'always locked')],
  },
  {
    name: 'range-expires-locked-keys',
    breaks: 'A range hides a key whose expiry a transaction removes (D173)',
    file: 'src/shard/reads/views/slot-times.ts',
    find: ' ?? machine.locks.get(slot)?.preparedAtMs',
    replace: '',
    checks: [readTests],
  },
  {
    name: 'txn-no-drain-locks',
    breaks: 'A backup does not wait for locks (T9)',
    file: 'src/shard/export/backup-snapshot.ts',
    find: 'await this.exclusion.whenFree;',
    replace: '',
    checks: [drainTests],
  },
  {
    name: 'waits-until-the-deadline',
    breaks: 'A write to a locked slot times out instead of being refused (D190)',
    file: 'src/wire/give-up-time.ts',
    find: 'const marginMsMax = 1000;',
    replace: 'const marginMsMax = 0;',
    checks: [tests('resp/execution/lasting-locks')],
  },
  {
    name: 'undeclared-keys-pass-locks',
    breaks: 'A script reads a key that a prepared transaction writes (D290)',
    file: 'src/shard/executor/read-only-executor.ts',
    find: '(loadsKeys || keys',
    replace: '(keys',
    checks: [readTests],
  },
  {
    name: 'renewal-overtakes-expiry',
    breaks: 'A lease ends right after an acknowledged renewal (L2)',
    file: 'src/shard/expiry/leases/lease-timers.ts',
    find: ' || this.submittedExpiries.has(name)',
    replace: '',
    checks: [tests('shard/expiry/leases/unlogged-renewals')],
  },
  {
    name: 'flush-ignores-lost-fence',
    breaks: 'Data survives a flush during which a leader changed (D291)',
    file: 'src/resp/store/flush-fences.ts',
    find: ' && (await released)',
    replace: '',
    checks: [tests('shard/transactions/fences')],
  },
  {
    name: 'jobs-pass-fence',
    breaks: 'An LMOVE within one slot saves an element from a flush (D292)',
    file: 'src/shard/shard.ts',
    find: 'this.deferIfFenced(run) ?? ',
    replace: '',
    checks: [tests('shard/transactions/fences')],
  },
  {
    name: 'token-divides-staged-round',
    breaks: 'A watcher uses half of a large transaction (D295)',
    file: 'src/watch/shard-merge.ts',
    find: ' || !this.openCommits.isEmpty',
    replace: '',
    checks: [tests('watch/watch-service', 'D295')],
  },
  {
    name: 'view-between-pieces',
    breaks: 'A range shows half of a large transaction (D294)',
    file: 'src/shard/reads/views/shard-view.ts',
    find: 'gate.requireNoPartialCommit(isInRange);',
    replace: '',
    checks: [tests('shard/transactions/staged-reads')],
  },
  {
    name: 'fence-ignores-heavy-rounds',
    breaks: 'A backup pauses writes while a large transaction runs (D293)',
    file: 'src/shard/transactions/participant/fences.ts',
    find: 'excludeHeavy(covers)',
    replace: 'excludeHeavy(() => false)',
    checks: [tests('shard/transactions/staged-reads')],
  },
];
