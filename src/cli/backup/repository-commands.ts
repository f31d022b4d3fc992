/**
 * Implements the backup commands that only read a repository: `list`, `show` and `cat`.
 */
import { once } from 'node:events';
import { sumBy } from '../../runtime/collections.js';
import { hideCredentials } from '../../runtime/hide-credentials.js';
import {
  ExitCode,
  formatBytes,
  formatCount,
  printJson,
  printTable,
  encodeBytesField,
  UsageError,
  type OutputFormat,
} from '../output.js';
import { protectRedirectedOutput } from '../kv/dump-file.js';
import { formatDumpLine } from '../kv/load-dump.js';
import { withChosenState, type StateFlags } from './choose-state.js';
import { listPoints } from './list-points.js';
import { AttachedKeys } from '../../backup/values/attached-keys.js';
import { BackupRepository, type StoredBackup } from '../../backup/format/repository.js';
import type { Manifest, ManifestSlot } from '../../backup/format/manifest.js';
import { DirectoryStore } from '../../backup/stores/store.js';
import { readDumpItems } from '../../backup/values/read-items.js';
import { tuneRuntime } from '../../config/runtime.js';
import { formatPinArguments } from '../../overview/hot-keys.js';

/**
 * Opens the repository at a directory or at s3://BUCKET/PATH. Throws UsageError for any other URL.
 */
export async function openRepository(
  path: string,
  signal?: AbortSignal,
): Promise<BackupRepository> {
  // With V8's defaults, garbage collection would cost a backup more than compression.
  tuneRuntime();
  if (path.startsWith('s3://')) {
    const { S3Store, createRetryEnvironment } = await import('../../backup/stores/s3-store.js');
    return new BackupRepository(new S3Store(path, process.env, createRetryEnvironment(signal)));
  }
  // Reject two likely mistakes: an empty path from an unset shell variable, and a URL, including
  // s3:// that a tool has normalized to s3:/.
  if (path === '' || /^([a-z][a-z0-9+.-]*:\/\/|s3:)/i.test(path))
    throw new UsageError(
      `'${hideCredentials(path)}' is neither a directory nor s3://BUCKET/PATH: for an S3-compatible service, use s3:// ` +
        'and set AWS_ENDPOINT_URL',
    );
  return new BackupRepository(new DirectoryStore(path));
}

interface OutputFlag {
  readonly output: OutputFormat;
}

interface ListRow extends Pick<StoredBackup, 'kind' | 'name' | 'damage'> {
  /** An unreadable manifest has no summary. */
  readonly summary: BackupSummary | undefined;
}

export async function runList(
  path: string,
  { output, points = false }: OutputFlag & { readonly points?: boolean },
): Promise<void> {
  const repository = await openRepository(path);
  if (points) return listPoints(repository, output);
  const [copies, others]: [ListRow[], ListRow[]] = [[], []];
  for await (const backup of repository.readBackups()) {
    const { kind, name, damage } = backup;
    const summary = backup.kind === 'unreadable' ? undefined : summarizeBackup(backup.manifest);
    (kind === 'copy' ? copies : others).unshift({ kind, name, damage, summary });
  }
  const rows = [...copies, ...others];
  // Reading the latest manifest fails with a helpful error if the repository has no backup.
  if (rows.length === 0) await repository.read();
  if (rows.some(({ kind }) => kind === 'unreadable')) process.exitCode = ExitCode.unhealthy;
  if (output === 'json') printListAsJson(rows);
  else printList(rows);
}

/** Scripts rely on the summary in every row, so an unreadable manifest goes to standard error. */
function printListAsJson(rows: readonly ListRow[]): void {
  for (const { summary, damage } of rows) if (summary === undefined) console.error(damage);
  printJson(
    rows
      .filter(({ summary }) => summary !== undefined)
      .map(({ name, damage, summary }) => ({
        ...summary,
        backup: name,
        state: formatState(damage),
        damage: damage ?? null,
      })),
  );
}

function formatState(damage: string | undefined): string {
  return damage === undefined ? 'ok' : 'damaged';
}

function printList(rows: readonly ListRow[]): void {
  const details = ['taken', 'cluster', 'keys', 'data', 'files', 'moment', 'increments'];
  const formatDetails = (summary: BackupSummary): string[] => [
    summary.taken,
    summary.identity ?? summary.clusterId,
    formatCount(summary.keys),
    formatBytes(summary.bytes),
    formatBytes(summary.fileBytes),
    summary.isConsistent ? 'one' : 'one per shard',
    String(summary.increments),
  ];
  printTable(
    ['backup', ...details, 'state'],
    rows.map(({ name, damage, summary }) => [
      name,
      ...(summary === undefined ? details.map(() => '?') : formatDetails(summary)),
      formatState(damage),
    ]),
  );
  if (rows.every(({ damage }) => damage === undefined)) return;
  for (const { name, damage } of rows)
    if (damage !== undefined) console.error(`${name}: ${damage}`);
  const good = rows.findLast(({ damage }) => damage === undefined);
  console.error(
    good === undefined ? 'all backups are damaged' : `the last good backup is ${good.name}`,
  );
}

interface BackupSummary {
  /** The backup's name. */
  readonly backup: string;
  /** The backup's timestamp in ISO 8601 format. */
  readonly taken: string;
  readonly clusterId: string;
  /** The cluster's identity, or null for a backup that has none. */
  readonly identity: string | null;
  /** True if all shards were snapshotted at the same point in time. */
  readonly isConsistent: boolean;
  readonly keys: number;
  /** The uncompressed size of the keys and values. */
  readonly bytes: number;
  /** The size of the backup's compressed data files, including those that it shares. */
  readonly fileBytes: number;
  /** The number of increments in the longest chain of any slot. */
  readonly increments: number;
}

export function summarizeBackup({
  id,
  clusterId,
  identity,
  takenMs,
  isConsistent,
  packs,
  slots,
}: Manifest): BackupSummary {
  return {
    backup: id,
    taken: new Date(takenMs).toISOString(),
    clusterId,
    identity: identity ?? null,
    isConsistent,
    keys: sumBy(slots, ({ keys }) => keys),
    bytes: sumBy(slots, ({ bytes }) => bytes),
    fileBytes: sumBy(packs, ({ bytes }) => bytes),
    increments: slots.reduce((most, slot) => Math.max(most, slot.increments?.length ?? 0), 0),
  };
}

export async function runShow(
  path: string,
  name: string | undefined,
  { output }: OutputFlag,
): Promise<void> {
  const { manifest, damage } = await (await openRepository(path)).find(name);
  if (damage !== undefined) console.error(`warning: this backup is damaged: ${damage}`);
  const summary = summarizeBackup(manifest);
  const pins = manifest.slots.flatMap(describePin);
  if (output === 'json') {
    const slots = manifest.slots.map(({ places: _, increments = [], ...slot }) => ({
      ...slot,
      increments: increments.length,
    }));
    printJson({ ...summary, pins, slots });
    return;
  }
  const { backup, taken, clusterId, keys, bytes, fileBytes, isConsistent } = summary;
  console.log(`backup ${backup} of cluster '${clusterId}', taken at ${taken}`);
  console.log(
    `${formatCount(keys)} keys, ${formatBytes(bytes)}, in ${manifest.packs.length} files of ${formatBytes(fileBytes)}`,
  );
  console.log(
    isConsistent
      ? 'all shards form a consistent cut'
      : 'the shards were read independently: related values may be from different points in time',
  );
  if (manifest.configuration !== undefined) {
    const { roles, users, tokens } = manifest.configuration;
    console.log(
      `it holds the settings, ${roles.length} roles, ${users.length} users and the hashes of ${tokens.length} tokens`,
    );
  }
  if (pins.length === 0) return;
  console.log('\nA restore puts pinned keys into their hash slots. To pin them again:');
  for (const { key, isPrefix } of manifest.slots.flatMap(({ pin }) => pin ?? [])) {
    const name = formatPinArguments({ key: Buffer.from(key, 'base64'), isPrefix });
    console.log(`  quorate slot pin ${name} --shard ID`);
  }
}

function describePin({ pin }: ManifestSlot): readonly {
  readonly key?: string;
  readonly key_base64?: string;
  readonly isPrefix: boolean;
}[] {
  if (pin === undefined) return [];
  return [{ ...encodeBytesField('key', Buffer.from(pin.key, 'base64')), isPrefix: pin.isPrefix }];
}

export const progressBarOptions = {
  format: '{bar} {percentage}% | {value}/{total} slots | {duration_formatted}',
  stream: process.stderr,
};

export async function runCat(
  path: string,
  name: string | undefined,
  {
    prefix,
    at,
    point,
    skipChecksums = false,
  }: StateFlags & { readonly prefix: string; readonly skipChecksums?: boolean },
): Promise<void> {
  const attachedKeys = new AttachedKeys();
  const request = { name, at, point, skipsChecksums: skipChecksums };
  await withChosenState(await openRepository(path), request, async ({ repository, manifest }) => {
    protectRedirectedOutput();
    const items = readDumpItems(repository, manifest, Buffer.from(prefix), attachedKeys);
    for await (const item of items)
      if (!process.stdout.write(`${formatDumpLine(item)}\n`)) await once(process.stdout, 'drain');
  });
  if (attachedKeys.count > 0)
    console.error(`keys omitted because they are attached to leases: ${attachedKeys.count}`);
}
