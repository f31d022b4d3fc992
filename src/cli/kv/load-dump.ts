/**
 * Implements `quorate kv load` and `kv dump`, which read and write JSON Lines. Both show progress
 * and can resume after a key.
 *
 * A line is {"key": ..., "value": ...} for text, or {"key_base64": ..., "value_base64": ...}, plus
 * "expires_at_ms" if the key expires. A Redis collection has "type" and "dump_base64" instead of a
 * value. A large collection takes several lines, each with "part" and "elements_base64", and with
 * "more" on all but the last. A part of a hash also has "field_expiries_ms" if one of its fields expires.
 */
import {
  closeSync,
  createReadStream,
  existsSync,
  ftruncateSync,
  openSync,
  readSync,
  statSync,
} from 'node:fs';
import { once } from 'node:events';
import type { Readable } from 'node:stream';
import type { Command } from 'commander';
import type { KeyValueMessage, OperationMessage } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import {
  requireSuccessReply,
  isCollectionType,
  isLargeCollection,
  readCollectionParts,
  CollectionPartWriter,
} from './collection-parts.js';
import { DumpFile } from './dump-file.js';
import { JsonFields, parseJson, decodeUtf8 } from './json-input.js';
import { createLeasedKeyTest } from './leased-keys.js';
import { formatCount, encodeBytesField, UsageError } from '../output.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { onInterrupt, startProgressBar, escapeControls } from '../terminal.js';
import { detailToError } from '../../wire/status.js';
import {
  addFieldExpiries,
  clockToleranceMs,
  type DumpItem,
  type CollectionPart,
} from '../../backup/values/dump-item.js';
import { decodeClusterLevel, hasFeature } from '../../config/level.js';
import { recordValueBytesMax } from '../../config/limits.js';
import { asBuffer, noBytes } from '../../runtime/bytes.js';
import { addToGroup } from '../../runtime/collections.js';
import { KvError } from '../../runtime/errors.js';
import { slotOf, type Slot } from '../../slots/slot.js';

const batchItemsMax = 100;
const batchBytesMax = 512 * 1024;
const batchesInFlightMax = 4;
/**
 * The timeout of the SET command that writes a string too long for a gRPC put. Replicating many
 * megabytes can take longer than --timeout, so that every attempt would fail.
 */
const longStringTimeoutMs = 45_000;
const newline = 0x0a;
const initialTailReadBytes = 64 * 1024;
/**
 * File names that mean standard output. They are not opened as files, because that would fail for a
 * socket or another user's pipe, and would truncate a redirected file.
 */
const stdoutNames = new Set(['-', '/dev/stdout', '/dev/fd/1', '/proc/self/fd/1']);

/**
 * The fields that a line may have. "revision" is accepted because `kv scan -o json` prints it, but
 * a load assigns new revisions.
 */
const dumpLineFields = [
  'key',
  'key_base64',
  'value',
  'value_base64',
  'expires_at_ms',
  'ttl_ms',
  'revision',
  'type',
  'dump_base64',
  'part',
  'elements_base64',
  'field_expiries_ms',
  'more',
];

/** Parses one line of a dump. Throws a UsageError with the line number if it is invalid. */
export function parseDumpLine(line: string, number: number): DumpItem {
  const where = `line ${number}`;
  if (line.trimStart().startsWith('['))
    throw new UsageError(
      `${where} starts a JSON array, but each line must be one object: convert the file with jq -c '.[]'`,
    );
  const fields = new JsonFields(parseJson(line, where), where, dumpLineFields);
  const item = { key: fields.requiredBytes('key'), ...parseValueFields(fields, where) };
  if (fields.has('field_expiries_ms') && item.part?.type !== 'hash')
    throw new UsageError(`${where} has "field_expiries_ms", but is not a part of a hash`);
  const expiresAtMs = fields.optionalInteger('expires_at_ms', 1);
  const ttlMs = fields.optionalInteger('ttl_ms', 1);
  if (expiresAtMs !== undefined && ttlMs !== undefined)
    throw new UsageError(`${where} has both "expires_at_ms" and "ttl_ms": use one`);
  if (ttlMs !== undefined) return { ...item, ttlMs };
  return expiresAtMs === undefined ? item : { ...item, expiresAtMs };
}

function parseValueFields(fields: JsonFields, where: string): Omit<DumpItem, 'key'> {
  if (!fields.has('type')) return { value: fields.requiredBytes('value') };
  const type = Buffer.from(fields.requiredBytes('type')).toString();
  const number = fields.optionalInteger('part', 1);
  if (number === undefined) return { value: fields.requiredBytes('dump'), type };
  if (!isCollectionType(type) || fields.has('ttl_ms'))
    throw new UsageError(`${where} is a part: it needs the type of a collection, and no "ttl_ms"`);
  const part = { type, number, isLast: fields.optionalBoolean('more') !== true };
  const expiriesMs = fields.optionalIntegerList('field_expiries_ms');
  return {
    value: fields.requiredBytes('elements'),
    type,
    part: addFieldExpiries(part, expiriesMs),
  };
}

/** Formats an item as a dump line, without the newline. */
export function formatDumpLine({ key, value, type, part, expiresAtMs = 0 }: DumpItem): string {
  return JSON.stringify({
    ...encodeBytesField('key', key),
    ...(type === undefined
      ? encodeBytesField('value', value)
      : { type, ...formatCollectionContent(value, part) }),
    ...(expiresAtMs > 0 ? { expires_at_ms: expiresAtMs } : {}),
  });
}

function formatCollectionContent(value: Uint8Array, part: CollectionPart | undefined): object {
  const encoded = Buffer.from(value).toString('base64');
  if (part === undefined) return { dump_base64: encoded };
  return {
    part: part.number,
    ...(part.isLast ? {} : { more: true }),
    elements_base64: encoded,
    field_expiries_ms: part.fieldExpiriesMs,
  };
}

/** Returns true if the item is the last or only line of its key. */
function isLastItemOfKey({ part }: DumpItem): boolean {
  return part?.isLast !== false;
}

/**
 * Splits a stream at newline bytes only. `node:readline` is unsuitable, because from Node 24 on it
 * also splits at U+2028.
 */
export async function* readLines(input: Readable): AsyncGenerator<Buffer> {
  let pending: Buffer[] = [];
  for await (const chunk of input as AsyncIterable<Buffer>) {
    let from = 0;
    for (let end = chunk.indexOf(newline); end >= 0; end = chunk.indexOf(newline, from)) {
      yield Buffer.concat([...pending, chunk.subarray(from, end)]);
      pending = [];
      from = end + 1;
    }
    pending.push(chunk.subarray(from));
  }
  const last = Buffer.concat(pending);
  if (last.length > 0) yield last;
}

export interface LoadProgress {
  /** The number of records that the cluster has acknowledged so far. */
  readonly records: number;
  /** The number of records that were skipped because they had already expired. */
  readonly expired: number;
  readonly bytesRead: number;
  /** All lines up to and including this key have been written, so a load can resume after it. */
  readonly lastKey: Uint8Array | undefined;
}

export interface LoadOptions {
  /** Skips all lines up to and including the one with this key. */
  readonly after?: Uint8Array | undefined;
  readonly onProgress?: (progress: LoadProgress) => void;
}

/**
 * Loads every line of a dump, with several batches in flight. Progress is reported in input order.
 * Rejects at the first failure.
 */
export async function loadDump(
  client: QuorateClient,
  input: Readable,
  options: LoadOptions = {},
): Promise<LoadProgress> {
  let progress: LoadProgress = { records: 0, expired: 0, bytesRead: 0, lastKey: undefined };
  const inFlight: Promise<void>[] = [];
  const writer = new BatchLoader(client);
  const startBatch = (items: readonly DumpItem[], bytesRead: number): void => {
    const before = inFlight.at(-1) ?? Promise.resolve();
    const written = writer.write(items);
    const reported = Promise.all([before, written]).then(([, count]) => {
      progress = {
        records: progress.records + count,
        expired: progress.expired + items.filter(isLastItemOfKey).length - count,
        bytesRead,
        lastKey: items.findLast(isLastItemOfKey)?.key ?? progress.lastKey,
      };
      options.onProgress?.(progress);
    });
    // A batch may fail while the loop waits for input, which from a pipe can take any time.
    // Destroying the input ends that wait.
    reported.catch(() => input.destroy());
    inFlight.push(reported);
  };
  try {
    for await (const { items, bytesRead } of readBatches(input, options.after)) {
      startBatch(items, bytesRead);
      // A node has memory for only a few strings of the largest size, so they are sent one at a time.
      if (items.some(({ value }) => value.length > recordValueBytesMax)) await inFlight.at(-1);
      if (inFlight.length >= batchesInFlightMax) await inFlight.shift();
    }
  } finally {
    // The batches in flight complete even after an invalid line, so that the reported progress is
    // accurate. The error of a batch takes precedence, because it concerns an earlier line.
    await Promise.all(inFlight);
  }
  return progress;
}

async function* readBatches(
  input: Readable,
  after: Uint8Array | undefined,
): AsyncGenerator<{ items: readonly DumpItem[]; bytesRead: number }> {
  let items: DumpItem[] = [];
  let bytes = 0;
  let bytesRead = 0;
  let number = 0;
  let skipping = after !== undefined;
  for await (const line of readLines(input)) {
    number += 1;
    bytesRead += line.length + 1;
    const text = decodeUtf8(line, `line ${number}`);
    if (text.trim() === '') continue;
    const item = parseDumpLine(text, number);
    if (skipping) {
      skipping = Buffer.compare(item.key, after ?? item.key) !== 0 || !isLastItemOfKey(item);
      continue;
    }
    const size = item.key.byteLength + item.value.byteLength;
    if (items.length >= batchItemsMax || (items.length > 0 && bytes + size > batchBytesMax)) {
      yield { items, bytesRead };
      items = [];
      bytes = 0;
    }
    items.push(item);
    bytes += size;
  }
  if (skipping) throw new UsageError('--after: no line has this key; nothing was loaded');
  if (items.length > 0) yield { items, bytesRead };
}

/**
 * Returns true for a collection, for a Redis string that is too long for a put, and for a key with an expiry
 * time. A put takes only a TTL, which would postpone that time by the latency of the write (D749).
 */
function needsRedisCommand({ type, value, expiresAtMs = 0 }: DumpItem): boolean {
  return type !== undefined || value.length > recordValueBytesMax || expiresAtMs > 0;
}

function buildWriteCommand(item: DumpItem): readonly (Uint8Array | string)[] {
  const { key, type, value, expiresAtMs = 0, ttlMs = 0 } = item;
  if (expiresAtMs > 0)
    return type === undefined
      ? ['SET', key, value, 'PXAT', String(expiresAtMs)]
      : ['RESTORE', key, String(expiresAtMs), value, 'REPLACE', 'ABSTTL'];
  return type === undefined
    ? ['SET', key, value, ...(ttlMs > 0 ? ['PX', String(ttlMs)] : [])]
    : ['RESTORE', key, String(ttlMs), value, 'REPLACE'];
}

/** Writes batches of dump items. */
class BatchLoader {
  private readonly client: QuorateClient;
  private readonly partWriter: CollectionPartWriter;
  /** The cluster's time minus this process's monotonic clock. It is fetched once. */
  private clockOffsetMs: Promise<number> | undefined;
  /** The cluster level is fetched once, at the first key with an expiry. */
  private level: Promise<number> | undefined;

  constructor(client: QuorateClient) {
    this.client = client;
    this.partWriter = new CollectionPartWriter(client);
  }

  /**
   * Writes a batch and returns the number of keys written, which excludes expired keys. A write that
   * fails with a transient error is retried once.
   */
  async write(items: readonly DumpItem[]): Promise<number> {
    const parts = items.flatMap(({ part, ...item }) =>
      part === undefined ? [] : [this.partWriter.write({ ...item, part })],
    );
    const whole = items.filter(({ part }) => part === undefined);
    const [count, ends] = await Promise.all([this.writeSingleLineItems(whole), Promise.all(parts)]);
    return count + ends.filter((isWritten) => isWritten).length;
  }

  private async writeSingleLineItems(items: readonly DumpItem[]): Promise<number> {
    const expiring = items.find(({ expiresAtMs = 0 }) => expiresAtMs > 0);
    const now = expiring === undefined ? 0 : await this.getClusterTimeMs(expiring.key);
    // A dump has log times, but Redis commands take wall-clock times. If they differ, a TTL is closer.
    const isLogTimeAhead = now - Date.now() > clockToleranceMs;
    const usesTtls = isLogTimeAhead || (expiring !== undefined && !(await this.hasRedisCommands()));
    const unexpired = items.flatMap(({ expiresAtMs = 0, ttlMs = 0, ...item }): DumpItem[] => {
      if (expiresAtMs === 0) return [{ ...item, ttlMs }];
      const remainingMs = Math.floor(expiresAtMs - now);
      if (remainingMs <= 0) return [];
      return [usesTtls ? { ...item, ttlMs: remainingMs } : { ...item, expiresAtMs }];
    });
    // Commands precede puts, so only the last line of each key is written.
    const byKey = new Map(unexpired.map((item) => [asBuffer(item.key).toString('latin1'), item]));
    const latest = [...byKey.values()];
    await this.writeWithCommands(latest.filter(needsRedisCommand));
    const puts = latest.filter((each) => !needsRedisCommand(each));
    const results = await this.client.batch(puts.map((put): OperationMessage => ({ put })));
    for (const [at, result] of results.entries()) {
      if (!result.error) continue;
      const put = puts[at];
      const error = detailToError(result.error);
      if (put === undefined || error.code === 'KV_TOO_LARGE' || error.code === 'KV_INVALID')
        throw error;
      // Repeating a put of the same value is safe, whatever the outcome of the first attempt.
      await this.client.put(put);
    }
    return unexpired.length;
  }

  /** Sends one call for each hash slot, because a dump lists the keys of a slot together. */
  private async writeWithCommands(items: readonly DumpItem[]): Promise<void> {
    const itemsBySlot = new Map<Slot, DumpItem[]>();
    for (const item of items) addToGroup(itemsBySlot, slotOf(item.key), item);
    await Promise.all(
      Array.from(itemsBySlot.values(), (together) =>
        // A call can fail because one of its keys is pinned to another slot, or because its reply was
        // lost. The commands are safe to repeat, so each is then sent again alone.
        this.sendCommands(together).catch(async (error: unknown) => {
          if (!(error instanceof KvError)) throw error;
          await Promise.all(together.map((item) => this.sendCommands([item])));
        }),
      ),
    );
  }

  private async sendCommands(items: readonly DumpItem[]): Promise<void> {
    const key = items[0]?.key ?? noBytes;
    const hasLongString = items.some(({ value }) => value.length > recordValueBytesMax);
    const options = hasLongString ? { timeoutMs: longStringTimeoutMs } : {};
    const replies = await this.client.commands(key, items.map(buildWriteCommand), options);
    for (const [at, reply] of replies.entries()) requireSuccessReply(items[at]?.key ?? key, reply);
  }

  private async hasRedisCommands(): Promise<boolean> {
    this.level ??= this.client.topology().then(({ level }) => decodeClusterLevel(level));
    return hasFeature(await this.level, 'redis');
  }

  private async getClusterTimeMs(key: Uint8Array): Promise<number> {
    this.clockOffsetMs ??= this.client
      .readLogTime(key)
      .then((timeMs) => timeMs - performance.now());
    return (await this.clockOffsetMs) + performance.now();
  }
}

/**
 * Writes dump lines to a file or to standard output. Resolves when the destination can accept more.
 */
type WriteText = (text: string) => Promise<void>;

export interface DumpOptions {
  readonly prefix: Uint8Array;
  readonly afterKey?: Uint8Array | undefined;
  readonly onProgress?: (records: number) => void;
  /** Called at the end, if keys were omitted because they are attached to leases. */
  readonly onLeasedKeys?: (count: number) => void;
}

/**
 * Writes every key and value as a dump line. Each scan page is a consistent snapshot, but the dump
 * as a whole is not.
 */
export async function writeDump(
  client: QuorateClient,
  write: WriteText,
  options: DumpOptions,
): Promise<number> {
  let records = 0;
  const afterKey = options.afterKey === undefined ? {} : { afterKey: options.afterKey };
  const request = { prefix: options.prefix, collections: true, ...afterKey };
  const isLeased = await createLeasedKeyTest(client, options.prefix);
  let leasedCount = 0;
  for await (const { kvs = [] } of client.scan(request)) {
    const dumped = kvs.filter((kv) => !isLeased(kv));
    leasedCount += kvs.length - dumped.length;
    let lines = '';
    for (const items of await Promise.all(dumped.map((kv) => readItems(client, kv))))
      for await (const item of items) {
        lines += `${formatDumpLine(item)}
`;
        if (isLastItemOfKey(item)) records += 1;
        if (lines.length < batchBytesMax) continue;
        await write(lines);
        lines = '';
      }
    if (lines !== '') await write(lines);
    options.onProgress?.(records);
  }
  if (leasedCount > 0) options.onLeasedKeys?.(leasedCount);
  return records;
}

/**
 * Returns the dump items of a scanned key. A scan returns only the names of collections, so their
 * contents are read here. A collection that was deleted meanwhile has no items.
 */
async function readItems(
  client: QuorateClient,
  kv: KeyValueMessage,
): Promise<readonly DumpItem[] | AsyncGenerator<DumpItem>> {
  const { key, value, type, expiresAtMs } = kv;
  if (!type) return [{ key, value, expiresAtMs }];
  // A lease's id means nothing in another cluster.
  if (type === 'lease') return [];
  if (isCollectionType(type) && (await isLargeCollection(client, key)))
    return readCollectionParts(client, kv, type);
  const reply = requireSuccessReply(key, await client.command(key, ['DUMP', key]));
  if (reply.toString('latin1', 0, 3) === '$-1') return [];
  const begin = reply.indexOf(newline) + 1;
  return [{ key, type, expiresAtMs, value: reply.subarray(begin, -2) }];
}

interface LoadFlags extends ClientFlags {
  /** The key after whose line the load starts. */
  readonly after?: string;
}

interface DumpFlags extends ClientFlags {
  readonly prefix: string;
  /** The key after which the dump starts. */
  readonly after?: string;
  readonly resume?: boolean;
}

export function addLoadAndDumpCommands(kv: Command): void {
  withClientFlags(
    kv
      .command('load [file]')
      .description('write JSON lines from a file or standard input (-), overwriting existing keys'),
  )
    .option('--after <key>', 'start after the line with this key')
    .action((file: string | undefined, flags: LoadFlags) =>
      withClient(flags, (client) => runLoad(client, file === '-' ? undefined : file, flags)),
    );
  withClientFlags(
    kv
      .command('dump [file]')
      .description('write all keys and values as JSON lines to a file or standard output (-)'),
  )
    .addHelpText(
      'after',
      '\nLeases and their keys, including locks, are omitted, because kv load would make them permanent.',
    )
    .option('--prefix <text>', 'only keys with this prefix', '')
    .option('--after <key>', 'start after this key')
    .option('--resume', 'continue an interrupted dump after the last line of the file')
    .action((file: string | undefined, flags: DumpFlags) =>
      withClient(flags, (client) =>
        runDump(client, stdoutNames.has(file ?? '-') ? undefined : file, flags),
      ),
    );
}

/** Parses the value of `--after`, which is text, or `base64:...` for a binary key. */
function parseAfterKey(text: string): Uint8Array {
  const [, encoded] = /^base64:([A-Za-z0-9+/]+=*)$/.exec(text) ?? [];
  return encoded === undefined ? Buffer.from(text, 'utf8') : Buffer.from(encoded, 'base64');
}

/** Formats a key as a shell-quoted value for `--after`. */
function formatAfterKey(key: Uint8Array): string {
  const text = Buffer.from(key).toString('utf8');
  const isText = Buffer.from(text, 'utf8').equals(key) && escapeControls(text) === text;
  return isText
    ? `'${text.replaceAll("'", "'\\''")}'`
    : `base64:${Buffer.from(key).toString('base64')}`;
}

const progressBarOptions = {
  format: '{bar} {percentage}% | {records} records | {value}/{total} bytes | {duration_formatted}',
  stream: process.stderr,
};

async function runLoad(
  client: QuorateClient,
  file: string | undefined,
  flags: LoadFlags,
): Promise<void> {
  if (file !== undefined && !existsSync(file)) throw new UsageError(`no such file: ${file}`);
  if (file !== undefined && statSync(file).isDirectory())
    throw new UsageError(`${file} is a directory: name a file`);
  const input = file === undefined ? process.stdin : createReadStream(file);
  // The progress bar is shown only on a terminal, because it would clutter a pipe or a log.
  const bar =
    file === undefined || !process.stderr.isTTY
      ? undefined
      : startProgressBar(statSync(file).size, progressBarOptions, { records: 0 });
  let last: LoadProgress | undefined;
  const printResumeHint = (): void => {
    bar?.stop();
    if (last?.lastKey === undefined) return;
    const records = last.records + last.expired;
    console.error(
      `${records} records were loaded; continue with --after ${formatAfterKey(last.lastKey)}`,
    );
  };
  const release = onInterrupt(printResumeHint);
  try {
    const { records, expired } = await loadDump(client, input, {
      after: flags.after === undefined ? undefined : parseAfterKey(flags.after),
      onProgress: (progress) => {
        last = progress;
        bar?.update(progress.bytesRead, { records: progress.records });
      },
    });
    bar?.update(bar.getTotal(), { records });
    bar?.stop();
    console.log(`${records} records loaded`);
    if (expired > 0) console.error(`${formatCount(expired)} expired records were skipped`);
  } catch (error) {
    printResumeHint();
    throw error;
  } finally {
    release();
  }
}

/**
 * Truncates an interrupted dump after its last complete key, and returns that key, or undefined if
 * there is none. This removes a partial last line and the parts of an incomplete collection.
 */
export function truncateToLastCompleteKey(file: string): Uint8Array | undefined {
  const descriptor = openSync(file, 'r+');
  try {
    for (let { size } = statSync(file); ;) {
      const { begin, end, item } = findLastLine(descriptor, size);
      const isComplete = item === undefined || isLastItemOfKey(item);
      size = isComplete ? end : begin;
      if (!isComplete) continue;
      ftruncateSync(descriptor, size);
      return item?.key;
    }
  } finally {
    closeSync(descriptor);
  }
}

/**
 * Finds the last complete line in the first `size` bytes of a file, with its byte offsets. Both
 * offsets are 0 if there is none.
 */
function findLastLine(
  descriptor: number,
  size: number,
): { readonly begin: number; readonly end: number; readonly item?: DumpItem } {
  // Read a growing tail of the file until it contains a complete line. A line has at most a few
  // MiB.
  for (let length = Math.min(size, initialTailReadBytes); ; length = Math.min(size, length * 2)) {
    const tail = Buffer.alloc(length);
    readSync(descriptor, tail, 0, length, size - length);
    const end = tail.lastIndexOf(newline);
    const begin = end < 1 ? -1 : tail.lastIndexOf(newline, end - 1);
    if (length < size && begin < 0) continue;
    if (end < 0) return { begin: 0, end: 0 };
    const item = parseDumpLine(tail.toString('utf8', begin + 1, end), 0);
    return { begin: size - length + begin + 1, end: size - length + end + 1, item };
  }
}

async function runDump(
  client: QuorateClient,
  file: string | undefined,
  flags: DumpFlags,
): Promise<void> {
  const prefix = Buffer.from(flags.prefix, 'utf8');
  const after = flags.after === undefined ? undefined : parseAfterKey(flags.after);
  const onLeasedKeys = (count: number): void => {
    console.error(
      `${process.stderr.isTTY ? '\r' : ''}keys omitted because they are attached to leases: ${count}`,
    );
  };
  if (file === undefined) {
    if (flags.resume === true)
      throw new UsageError('--resume needs the file of the interrupted dump');
    const write: WriteText = async (text) => {
      if (!process.stdout.write(text)) await once(process.stdout, 'drain');
    };
    await writeDump(client, write, { prefix, afterKey: after, onLeasedKeys });
    return;
  }
  const target = new DumpFile(file);
  const interrupted = flags.resume === true ? target.findInterruptedDump() : undefined;
  const afterKey =
    (interrupted === undefined ? undefined : truncateToLastCompleteKey(interrupted)) ?? after;
  const describeIncomplete = (partialPath: string): string =>
    `the dump is incomplete${target.isResumable ? `: --resume continues ${partialPath}` : ''}`;
  const records = await target.write({ interrupted, describeIncomplete }, (output, showProgress) =>
    writeDump(client, (text) => output.appendFile(text), {
      prefix,
      afterKey,
      onLeasedKeys,
      onProgress: (count) => showProgress(`${count} records`),
    }),
  );
  console.error(`${records} records dumped to ${file}`);
}
