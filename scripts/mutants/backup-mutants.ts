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
    name: 'prune-trusts-a-pack-name',
    breaks: 'Prune deletes the file of another program that is named after its SHA-256 (D60)',
    file: 'src/backup/packs.ts',
    find: '?.equals(gzipMagic) === true',
    replace: '?.equals(gzipMagic) !== undefined',
    checks: [pruneTests],
  },
  {
    name: 'prune-trusts-a-shorter-listing',
    breaks: 'Prune continues although a file listing omits a backup that must be kept (D60)',
    file: 'src/backup/prune.ts',
    find: 'kept.find(({ name }) => !listing',
    replace: 'kept.slice(0, 0).find(({ name }) => !listing',
    checks: [pruneTests],
  },
  {
    name: 'prune-ignores-new-manifests',
    breaks: 'Prune deletes the pack files of a backup that appeared after its first listing (D60)',
    file: 'src/backup/prune.ts',
    find: 'readBackups(repository, added)',
    replace: 'readBackups(repository, added.slice(0, 0))',
    checks: [pruneTests],
  },
  {
    name: 'prune-keeps-only-a-broken-backup',
    breaks: 'Prune deletes older backups although the latest one lacks a pack (D60)',
    file: 'src/backup/prune.ts',
    find: 'requirePacks(files, latest.packs);',
    replace: 'requirePacks(files, []);',
    checks: [pruneTests],
  },
  {
    name: 'partial-listing-accepted',
    breaks: 'An incomplete S3 reply is treated as the last page of a listing (D60)',
    file: 'src/backup/stores/s3-replies.ts',
    find: "isTruncated !== 'false' &&",
    replace: "isTruncated === 'true' &&",
    checks: [tests('backup/s3-faults', 'D60')],
  },
  {
    name: 'copied-manifest-is-latest',
    breaks: 'A copy of an old manifest counts as the latest backup (D61)',
    file: 'src/backup/repository.ts',
    find: 'if (manifest.id === each) return manifest;',
    replace: "if (manifest.id !== '') return manifest;",
    checks: [pruneTests],
  },
  {
    name: 'backup-named-by-the-clock-alone',
    breaks: 'A new backup sorts before an older one that was named by a fast clock (D61)',
    file: 'src/backup/repository.ts',
    find: 'Math.max(nowMs, lastMs + 1)',
    replace: 'nowMs',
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
    name: 'merged-increments-lose-tombstones',
    breaks: 'A deleted key returns when a slot has two increments (D89)',
    file: 'src/backup/slot-reader.ts',
    find: '{ keepsTombstones: true }',
    replace: '{ keepsTombstones: false }',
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
    name: 'verify-ignores-pack-hash',
    breaks: 'Verify and create accept a pack whose content does not match its name',
    file: 'src/backup/packs.ts',
    find: 'sha256Hex(bytes) !== sha256',
    replace: "sha256Hex(bytes) === ''",
    checks: [backupReadingTests],
  },
  {
    name: 'create-ignores-pack-length',
    breaks: 'An incremental backup reuses a truncated pack file',
    file: 'src/backup/packs.ts',
    find: 'files.get(sha256) !== bytes',
    replace: '(files.get(sha256) ?? Infinity) > bytes',
    checks: [backupReadingTests],
  },
  {
    name: 'manifest-checksum-ignored',
    breaks: 'A manifest with a wrong checksum is accepted',
    file: 'src/backup/manifest.ts',
    find: 'hashJson(file.backup) !== file.sha256',
    replace: "file.sha256 === ''",
    checks: [tests('backup/files', 'reports a flipped byte')],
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
