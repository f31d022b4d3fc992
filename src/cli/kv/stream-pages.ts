/**
 * Reads a stream from Quorate or from Redis 5 and later, as pages of rows (src/backup/values/dump-item.ts).
 *
 * The stream may change meanwhile. Its groups are therefore read first, and then the entries up to its
 * last id, so that no group of the copy is ahead of the copied entries.
 */
import { encodeConsumerRow, encodeRow, decodeRows } from '../../backup/values/dump-item.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import { messageOf } from '../../runtime/errors.js';
import {
  estimateNextPageLength,
  firstPageLength,
  sumByteLengths,
  type Argv,
} from './collection-steps.js';

export type PlainReply = Buffer | number | bigint | null | readonly PlainReply[];
/** Executes a command. Rejects if its reply is an error. */
export type ExecuteCommand = (argv: Argv) => Promise<PlainReply>;

/** Holds a reply that reports idle times. Subtracting one of them from `nowMs` gives a Unix time. */
export interface TimedReply {
  readonly reply: PlainReply;
  readonly nowMs: number;
}

/** The server from which a stream is read. */
export interface StreamServer {
  readonly execute: ExecuteCommand;
  /** Works like `execute`, for a command on `key` that reports idle times. */
  readonly executeTimed: (key: Buffer, argv: Argv) => Promise<TimedReply>;
}

/** Stamps each reply with this machine's clock, so the times derived from it are late by the reply's latency. */
export function timeLocally(execute: ExecuteCommand): StreamServer {
  return {
    execute,
    executeTimed: async (_, argv) => ({ reply: await execute(argv), nowMs: Date.now() }),
  };
}

/**
 * The tolerance for comparing delivery times. An import computes them from the idle times that a server
 * reports, so they are off by the latency of its reply.
 */
const timeToleranceMs = 5000;
/** The approximate number of bytes that RESP adds to each string of a reply. */
const framingBytes = 16;
const consumersPerPage = 1000;
const idPartMax = 2n ** 64n - 1n;

/**
 * Yields a stream's rows page by page. The last page contains only the HEAD row, with the stream's
 * metadata. That page is omitted if the stream does not exist, or is deleted during the read.
 */
export async function* readStreamPages(
  server: StreamServer,
  key: Buffer,
): AsyncGenerator<readonly Buffer[]> {
  const { execute } = server;
  const groups = toList(await executeIfPresent(execute, ['XINFO', 'GROUPS', key])).map(toFields);
  const topPendingIds: string[] = [];
  for (const group of groups) topPendingIds.push(await findTopPendingId(execute, key, group));
  const head = toFields(await executeIfPresent(execute, ['XINFO', 'STREAM', key]));
  if (head.size === 0) return;
  const lastId = toText(head.get('last-generated-id'));
  const listEntries = (from: string, count: string): Argv => [
    'XRANGE',
    key,
    from,
    lastId,
    'COUNT',
    count,
  ];
  yield* readRange(timeLocally(execute), key, listEntries, ([id, fields]) =>
    encodeRow('ENTRY', [id, ...toList(fields)].map(toBuffer)),
  );
  for (const [at, group] of groups.entries()) {
    yield* readGroup(server, key, group);
    // Entries stay pending when they are trimmed, and XSETID can then set the last id below them.
    const endId = chooseHigherId(lastId, topPendingIds[at] ?? lastId);
    yield* readPending(server, key, toBuffer(group.get('name')), endId);
  }
  // XRANGE returns no entries for a deleted stream, so only EXISTS reveals a deletion during the read.
  if ((await execute(['EXISTS', key])) === 0) return;
  // Redis before 7.0 knows neither the number of added entries nor the highest deleted id.
  const entriesAdded = toText(head.get('entries-added') ?? head.get('length'));
  yield encodeRow('HEAD', [
    lastId,
    entriesAdded,
    toText(head.get('max-deleted-entry-id')) || '0-0',
  ]);
}

/** Reads the rows of a stream's groups and consumers, without their pending entries. */
export async function readGroupRows(
  server: StreamServer,
  key: Buffer,
): Promise<readonly (readonly Buffer[])[]> {
  const rows: (readonly Buffer[])[] = [];
  for (const group of toList(await executeIfPresent(server.execute, ['XINFO', 'GROUPS', key])))
    for await (const page of readGroup(server, key, toFields(group)))
      rows.push(...decodeRows(page));
  return rows;
}

/** Returns the highest id that is pending in a group, or 0-0 if none is. */
async function findTopPendingId(
  execute: ExecuteCommand,
  key: Buffer,
  group: ReadonlyMap<string, PlainReply>,
): Promise<string> {
  if (Number(group.get('pending')) === 0) return '0-0';
  const summary = await executeIfPresent(execute, ['XPENDING', key, toBuffer(group.get('name'))]);
  return toText(toList(summary)[2]) || '0-0';
}

const convertIdleToUnixMs = (idleMs: PlainReply | undefined, nowMs: number): number =>
  Math.max(0, nowMs - Number(idleMs));

async function* readGroup(
  server: StreamServer,
  key: Buffer,
  group: ReadonlyMap<string, PlainReply>,
): AsyncGenerator<readonly Buffer[]> {
  const name = toBuffer(group.get('name'));
  const entriesRead = toText(group.get('entries-read') ?? -1);
  const deliveredId = toText(group.get('last-delivered-id'));
  yield encodeRow('GROUP', [name, deliveredId, entriesRead]);
  const { reply, nowMs } = await timeIfPresent(server, key, ['XINFO', 'CONSUMERS', key, name]);
  const rows = toList(reply)
    .map(toFields)
    .map((consumer) => {
      // `inactive` is -1 if the consumer has never received an entry. Redis before 7.2 lacks the field.
      const inactiveMs = Number(consumer.get('inactive') ?? consumer.get('idle'));
      return encodeConsumerRow(name, {
        name: toBuffer(consumer.get('name')),
        seenMs: convertIdleToUnixMs(consumer.get('idle'), nowMs),
        activeMs: inactiveMs === -1 ? -1 : convertIdleToUnixMs(inactiveMs, nowMs),
      });
    });
  for (const chunk of splitIntoChunks(rows, consumersPerPage)) yield chunk.flat();
}

async function* readPending(
  server: StreamServer,
  key: Buffer,
  name: Buffer,
  endId: string,
): AsyncGenerator<readonly Buffer[]> {
  const listPending = (from: string, count: string): Argv => [
    'XPENDING',
    key,
    name,
    from,
    endId,
    count,
  ];
  yield* readRange(server, key, listPending, ([id, consumer, idleMs, count], nowMs) =>
    encodeRow('PENDING', [
      name,
      ...[id, consumer, count].map(toBuffer),
      convertIdleToUnixMs(idleMs, nowMs),
    ]),
  );
}

/** Reads items that start with an id, page by page, and converts each to a row. */
async function* readRange(
  server: StreamServer,
  key: Buffer,
  buildCommand: (from: string, count: string) => Argv,
  toRow: (item: readonly PlainReply[], nowMs: number) => readonly Buffer[],
): AsyncGenerator<readonly Buffer[]> {
  let from: string | undefined = '-';
  for (let length = firstPageLength; from !== undefined;) {
    let page: TimedReply;
    try {
      page = await timeIfPresent(server, key, buildCommand(from, String(length)));
    } catch (error) {
      // The page length was estimated from the previous page, whose entries were much smaller.
      if (length === 1 || !messageOf(error).includes('limit')) throw error;
      length = Math.ceil(length / 32);
      continue;
    }
    const items = toList(page.reply).map(toList);
    const rows = items.map((item) => toRow(item, page.nowMs));
    if (rows.length > 0) yield rows.flat();
    if (items.length < length) return;
    from = findNextId(toText(items.at(-1)?.[0]));
    length = estimateNextPageLength(
      rows.map((row) => ({ byteLength: sumByteLengths(row) + framingBytes * row.length })),
    );
  }
}

/** Resolves to null if the stream or the group has been deleted. */
function executeIfPresent(execute: ExecuteCommand, argv: Argv): Promise<PlainReply> {
  return execute(argv).catch(ignoreDeletion);
}

/** Works like `executeIfPresent`, for a command that reports idle times. */
async function timeIfPresent(server: StreamServer, key: Buffer, argv: Argv): Promise<TimedReply> {
  return (await server.executeTimed(key, argv).catch(ignoreDeletion)) ?? { reply: null, nowMs: 0 };
}

function ignoreDeletion(error: unknown): null {
  if (/no such (key|consumer group)/i.test(messageOf(error))) return null;
  throw error;
}

/**
 * Compares a row of a stream with that of its copy. The delivery times of pending entries may differ
 * slightly. The idle times of consumers are ignored, because even an empty XREADGROUP resets them, which
 * Redis does not replicate either.
 */
export function areRowsEqual(
  one: readonly Buffer[],
  other: readonly Buffer[],
  isBeforeRedis7: boolean,
): boolean {
  const kind = toText(one[0]);
  const isSame = (word: Buffer, at: number): boolean =>
    kind === 'PENDING' && at === one.length - 1
      ? Math.abs(Number(word) - Number(other[at])) <= timeToleranceMs
      : other[at]?.equals(word) === true;
  // Redis before 7.0 has no counters such as `entries-added` and `entries-read`, so they are not compared.
  if (isBeforeRedis7 && kind === 'HEAD') return one.slice(0, 2).every(isSame);
  if (kind === 'CONSUMER' || (isBeforeRedis7 && kind === 'GROUP'))
    return one.slice(0, 3).every(isSame);
  return one.length === other.length && one.every(isSame);
}

function chooseHigherId(one: string, other: string): string {
  const toNumber = (id: string): bigint =>
    id.split('-').reduce((number, part) => (number << 64n) + BigInt(part), 0n);
  return toNumber(one) < toNumber(other) ? other : one;
}

/** Returns the lowest id above this one, if any. Redis before 6.2 has no exclusive ranges. */
function findNextId(id: string): string | undefined {
  const [ms = 0n, sequence = 0n] = id.split('-').map(BigInt);
  if (sequence < idPartMax) return `${ms}-${sequence + 1n}`;
  return ms < idPartMax ? `${ms + 1n}-0` : undefined;
}

function toList(reply: PlainReply | undefined): readonly PlainReply[] {
  return typeof reply === 'object' && reply !== null && !Buffer.isBuffer(reply) ? reply : [];
}

function toText(reply: PlainReply | undefined): string {
  return reply?.toString() ?? '';
}

function toBuffer(reply: PlainReply | undefined): Buffer {
  return Buffer.isBuffer(reply) ? reply : Buffer.from(toText(reply));
}

/** Converts a RESP2 map, which is a list of alternating names and values. */
function toFields(reply: PlainReply): ReadonlyMap<string, PlainReply> {
  const list = toList(reply);
  return new Map(
    list.flatMap((name, at) => (at % 2 === 0 ? [[toText(name), list[at + 1] ?? null]] : [])),
  );
}
