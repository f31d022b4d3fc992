/**
 * Implements the backup commands that need no cluster: `list`, `show`, `verify`, `cat` and `prune`.
 */
import { once } from 'node:events';
import { parseInteger } from '../options.js';
import {
  formatBytes,
  formatCount,
  printJson,
  printTable,
  textOrBase64,
  UsageError,
  type OutputForm,
} from '../output.js';
import { formatLine } from '../kv/load-dump.js';
import { startBar } from '../terminal.js';
import { BackupFolder } from '../../backup/repository.js';
import type { Manifest, StoredSlot } from '../../backup/manifest.js';
import { pruneBackups } from '../../backup/prune.js';
import { FolderStore } from '../../backup/stores/store.js';
import { savedItems } from '../../backup/read-items.js';
import { checkBackup } from '../../backup/verify.js';
import { shellQuote } from '../../config/shell-quote.js';

/**
 * Opens the repository at a directory or at s3://BUCKET/PATH. Throws UsageError for any other URL.
 */
export async function folderAt(path: string): Promise<BackupFolder> {
  if (path.startsWith('s3://')) {
    const { S3Store } = await import('../../backup/stores/s3-store.js');
    return new BackupFolder(new S3Store(path, process.env));
  }
  // An unset shell variable gives an empty path, and tools that normalize paths turn s3:// into
  // s3:/.
  if (path === '' || /^([a-z][a-z0-9+.-]*:\/\/|s3:)/i.test(path))
    throw new UsageError(
      `'${path}' is neither a directory nor s3://BUCKET/PATH: for an S3-compatible service, use s3:// ` +
        'and set AWS_ENDPOINT_URL',
    );
  return new BackupFolder(new FolderStore(path));
}

interface FormFlag {
  readonly output: OutputForm;
}

export async function list(path: string, { output }: FormFlag): Promise<void> {
  const folder = await folderAt(path);
  const { manifests } = await folder.list();
  if (manifests.length === 0) await folder.read();
  const copies: Summary[] = [];
  const originals: Summary[] = [];
  for (const name of manifests) {
    const manifest = await folder.readListed(name);
    (manifest.id === name ? originals : copies).push({ ...summaryOf(manifest), backup: name });
  }
  const all = [...copies, ...originals];
  if (output === 'json') {
    printJson(all);
    return;
  }
  printTable(
    ['backup', 'taken', 'cluster', 'keys', 'data', 'files', 'moment'],
    all.map((each) => [
      each.backup,
      each.taken,
      each.clusterId,
      formatCount(each.keys),
      formatBytes(each.bytes),
      formatBytes(each.fileBytes),
      each.isConsistent ? 'one' : 'one per shard',
    ]),
  );
}

interface Summary {
  readonly backup: string;
  readonly taken: string;
  readonly clusterId: string;
  readonly isConsistent: boolean;
  readonly keys: number;
  readonly bytes: number;
  readonly fileBytes: number;
}

export function summaryOf({
  id,
  clusterId,
  takenMs,
  isConsistent,
  packs,
  slots,
}: Manifest): Summary {
  return {
    backup: id,
    taken: new Date(takenMs).toISOString(),
    clusterId,
    isConsistent,
    keys: sumOf(slots, ({ keys }) => keys),
    bytes: sumOf(slots, ({ bytes }) => bytes),
    fileBytes: sumOf(packs, ({ bytes }) => bytes),
  };
}

function sumOf<T>(all: readonly T[], numberOf: (each: T) => number): number {
  return all.reduce((sum, each) => sum + numberOf(each), 0);
}

export async function show(
  path: string,
  name: string | undefined,
  { output }: FormFlag,
): Promise<void> {
  const manifest = await (await folderAt(path)).read(name);
  const summary = summaryOf(manifest);
  const pins = manifest.slots.flatMap(pinOf);
  if (output === 'json') {
    const slots = manifest.slots.map(({ places: _, ...slot }) => slot);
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
  if (pins.length === 0) return;
  console.log('\nA restore puts pinned keys into their hash slots. To pin them again:');
  for (const { key, key_base64: coded, isPrefix } of pins)
    console.log(
      coded === undefined
        ? `  quorate slot pin ${isPrefix ? '--prefix ' : ''}${shellQuote(key ?? '')} --shard ID`
        : `  quorate cluster change '${JSON.stringify({ kind: 'pinKeys', key: coded, isPrefix, shard: 1 })}'`,
    );
}

function pinOf({ pin }: StoredSlot): readonly {
  readonly key?: string;
  readonly key_base64?: string;
  readonly isPrefix: boolean;
}[] {
  if (pin === undefined) return [];
  return [{ ...textOrBase64('key', Buffer.from(pin.key, 'base64')), isPrefix: pin.isPrefix }];
}

export async function verify(path: string, name: string | undefined): Promise<void> {
  const folder = await folderAt(path);
  const manifest = await folder.read(name);
  const bar = process.stderr.isTTY ? startBar(manifest.slots.length, barOptions) : undefined;
  await checkBackup(folder, manifest, (slots) => bar?.update(slots)).finally(() => bar?.stop());
  const { keys, bytes } = summaryOf(manifest);
  console.log(
    `backup ${manifest.id} is complete: ${formatCount(keys)} keys, ${formatBytes(bytes)}`,
  );
}

export const barOptions = {
  format: '{bar} {percentage}% | {value}/{total} slots | {duration_formatted}',
  stream: process.stderr,
};

export async function cat(
  path: string,
  name: string | undefined,
  { prefix }: { readonly prefix: string },
): Promise<void> {
  const folder = await folderAt(path);
  const manifest = await folder.read(name);
  for await (const item of savedItems(folder, manifest, Buffer.from(prefix)))
    if (!process.stdout.write(`${formatLine(item)}\n`)) await once(process.stdout, 'drain');
}

export async function prune(path: string, flags: { readonly keep: string }): Promise<void> {
  const keep = parseInteger('--keep', flags.keep, 1, 100_000);
  const folder = await folderAt(path);
  // Reading the latest manifest fails with a helpful error if the repository has no backup.
  await folder.read();
  const { backups, packs, running } = await pruneBackups(folder, keep);
  console.log(`${backups.length} backups and ${packs} files removed`);
  if (running === undefined) return;
  console.error(
    `no data files were removed, because backup ${running} is being written, or was killed less than a day ago: repeat ` +
      `this command when it has ended; if no backup is running, remove backups/${running}.begun first`,
  );
}
