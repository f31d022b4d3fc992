/**
 * Mutants of the backup commands. They change what `prune` deletes, which backup counts as the
 * latest, and what `verify` and `restore` check.
 */
import { tests, type Mutant } from './mutant.js';

const pruneTests = tests('backup/prune');
const backupReadingTests = tests('backup/reading');

export const backupMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'prune-takes-any-file-for-a-pack',
    breaks: 'Prune deletes temporary files of other programs (D60)',
    file: 'src/backup/prune.ts',
    find: 'used.has(name) || !isPackName(stripTemporarySuffix(name))',
    replace: 'used.has(name)',
    checks: [pruneTests],
  },
  {
    name: 'backup-ignores-the-identity',
    breaks: 'The backups of an empty cluster replace those of a lost one with the same id (D220)',
    file: 'src/backup/origin.ts',
    find: 'return earlier.identity === later.identity;',
    replace: 'return true;',
    checks: [tests('backup/origin')],
  },
  {
    name: 'half-restored-cluster-is-healthy',
    breaks: 'A cluster counts as healthy although no shard serves some of its slots (D222)',
    file: 'src/overview/overview.ts',
    find: 'if (unservedSlots <= 0) return group;',
    replace: 'if (unservedSlots <= 16_384) return group;',
    checks: [tests('overview/problems')],
  },
  {
    name: 'copied-manifest-is-latest',
    breaks: 'A copy of an old manifest counts as the latest backup (D61)',
    file: 'src/backup/repository.ts',
    find: 'if (manifest.id === each) return manifest;',
    replace: "if (manifest.id !== '') return manifest;",
    checks: [pruneTests],
  },
  ...(['sum', 'keys', 'bytes'] as const).map((field) => ({
    name: `verify-ignores-${field}`,
    breaks: `Verify accepts a slot that differs from the manifest in its ${field}`,
    file: 'src/backup/records.ts',
    find: `a.${field} === b.${field}`,
    replace: `a.${field} >= 0`,
    checks: [backupReadingTests],
  })),
  {
    name: 'increment-is-not-checked',
    breaks: 'An increment is stored although it does not add up to the slot on the node (D89)',
    file: 'src/backup/increment.ts',
    find: '!areTotalsEqual(this.merged, this.totals)',
    replace: '!areTotalsEqual(this.merged, this.merged)',
    checks: [tests('backup/increments', 'D89')],
  },
  {
    name: 'chain-grows-without-limit',
    breaks: 'A slot is never copied whole again, however many increments it has (D90)',
    file: 'src/backup/increment.ts',
    find: 'increments.length < shortestChainLimit + stagger',
    replace: 'increments.length + stagger >= 0',
    checks: [tests('backup/increments', 'D90')],
  },
  {
    name: 'report-restarts-the-wait',
    breaks: 'A backup process that keeps restarting hides a missed backup (D360)',
    file: 'src/meta/commands/backup-command.ts',
    find: 'failure, sinceMs };',
    replace: 'failure, sinceMs: Math.max(sinceMs, command.nowMs) };',
    checks: [tests('overview/backups', 'D360')],
  },
  {
    name: 'schedule-prunes-without-backup',
    breaks: '`backup run` prunes before it has taken a backup (D361)',
    file: 'src/backup/scheduler.ts',
    find: 'private mayPrune = false;',
    replace: 'private mayPrune = true;',
    checks: [tests('backup/scheduler', 'D361')],
  },
  {
    name: 'damaged-pack-is-reused',
    breaks: 'The backup after a failed scrub shares the damaged pack (D362)',
    file: 'src/backup/scheduler.ts',
    find: 'damagedBackups.size > 0',
    replace: 'damagedBackups.size < 0',
    checks: [tests('backup/scheduler', 'D362')],
  },
  {
    name: 'damaged-manifest-hides-the-cluster',
    breaks: 'A damaged newest manifest lets another cluster write to the repository (D410)',
    file: 'src/backup/repository.ts',
    find: 'this.readIntact(idsFirst)',
    replace: 'this.readIntact(idsFirst.slice(0, 1))',
    checks: [tests('backup/scheduler', 'D410')],
  },
  {
    name: 'at-uses-start-of-cut',
    breaks: '`--at` chooses a backup that may hold later writes (D363)',
    file: 'src/backup/point-in-time.ts',
    find: 'cutEndMs <= timeMs',
    replace: 'Math.min(takenMs, cutEndMs) <= timeMs',
    checks: [tests('backup/point-in-time', 'D363')],
  },
  {
    name: 'restored-user-gets-other-role',
    breaks: 'A restored user gets the new role that has the name of its old one (D364)',
    file: 'src/backup/configuration.ts',
    find: '!roleDiff.different.has(role)',
    replace: 'role.length > 0',
    checks: [tests('backup/configuration', 'D364')],
  },
  ...(['sum', 'keys'] as const).map((field) => ({
    name: `restore-ignores-${field}`,
    breaks: `A restored slot serves although it differs from the manifest in its ${field}`,
    file: 'src/backup/shard-import.ts',
    find: `state.${field === 'sum' ? 'checksum' : field} === totals.${field}`,
    replace: `state.${field === 'sum' ? 'checksum' : field} >= 0`,
    checks: [tests('backup/shard-import', 'fails before activating a slot')],
  })),
];
