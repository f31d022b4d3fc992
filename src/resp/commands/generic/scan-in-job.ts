/**
 * KEYS, SCAN, RANDOMKEY and DBSIZE inside a script or transaction. The result includes the job's own
 * writes. A numbered database is one slot, so the job's snapshot covers it. Database 0 spans all
 * shards, so the job runs in a round, and the listing is no snapshot (see round-listing.ts).
 */
import { LRUCache } from 'lru-cache';
import { MiB, noBytes } from '../../../runtime/bytes.js';
import { crossSlotError } from '../../../shard/base/shard-errors.js';
import { SlotNeededError, type ScannedKey } from '../../../shard/values/key-source.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { entryOverheadBytes } from '../../../shard/values/stored-elements.js';
import type { JobContext, SlotHandler } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer, nil } from '../../protocol/reply.js';
import { bulksReply, arrayReply } from '../support/array-replies.js';
import { compileGlob, parseScanOptions } from '../support/scan-options.js';

const keysPerPage = 1000;
/** KEYS returns all matches in one reply, so their size is limited. */
export const keysReplyBytesMax = 40 * MiB;

export function checkKeysReplySize(bytes: number): void {
  if (bytes > keysReplyBytesMax)
    throw new CommandError(
      `ERR the matching keys take more than ${keysReplyBytesMax} bytes: use SCAN, which answers in pages`,
    );
}

/**
 * The end of each recent SCAN page, by database and cursor. A scan with an unknown cursor starts again,
 * which SCAN's guarantees allow.
 */
const pageEndByCursor = new LRUCache<string, Buffer>({ max: 4096 });

/** The placeholder key that picks the coordinator of a job that lists database 0 before it uses any key. */
const startKey = Buffer.from('keys');

/** Throws unless the job can list its database. A job that needs a round starts again in one (D177). */
function requireListing(
  name: string,
  keyspace: TransactionKeyspace,
  job: JobContext | undefined,
): void {
  if (keyspace.database !== 0 || keyspace.reach === 'anySlot') return;
  if (job?.plainPort?.allowsAnyKeys !== true)
    throw new CommandError(
      `ERR the command '${name}' spans all slots of database 0, so a script can call it only on the plain port, from cluster level 5`,
    );
  throw keyspace.reach === 'noSlot' ? new SlotNeededError(startKey) : crossSlotError();
}

async function* scanPages(
  keyspace: TransactionKeyspace,
  prefix: Uint8Array = noBytes,
): AsyncGenerator<readonly ScannedKey[]> {
  let after: Uint8Array | undefined;
  do {
    const { keys, last } = await keyspace.scan({ prefix, after, lengthMax: keysPerPage });
    await keyspace.work.yieldIfDue();
    yield keys;
    after = last;
  } while (after !== undefined);
}

export const keysInJob: SlotHandler = async ([pattern = noBytes], keyspace, job) => {
  requireListing('keys', keyspace, job);
  const glob = compileGlob(pattern);
  const found: Uint8Array[] = [];
  let bytes = 0;
  for await (const page of scanPages(keyspace, glob.prefix))
    for (const { key } of await glob.filter(page, (each) => each.key, keyspace.work)) {
      found.push(key);
      bytes += key.length + entryOverheadBytes;
      checkKeysReplySize(bytes);
    }
  return bulksReply(keyspace.work, found);
};

export const dbsizeInJob: SlotHandler = async (_, keyspace, job) => {
  requireListing('dbsize', keyspace, job);
  let count = 0;
  for await (const page of scanPages(keyspace)) count += page.length;
  return integer(count);
};

/** Picks a key of the first page, because a fair choice would have to read the whole database. */
export const randomkeyInJob: SlotHandler = async (_, keyspace, job) => {
  requireListing('randomkey', keyspace, job);
  for await (const page of scanPages(keyspace)) {
    const chosen = page[Math.floor(keyspace.random() * page.length)];
    if (chosen !== undefined) return bulk(chosen.key);
  }
  return nil;
};

export const scanInJob: SlotHandler = async ([cursorArg = noBytes, ...options], keyspace, job) => {
  requireListing('scan', keyspace, job);
  const cursor = cursorArg.toString('latin1');
  if (!/^\d{1,20}$/.test(cursor)) throw new CommandError('ERR invalid cursor');
  const { glob, count, type } = parseScanOptions(options, 'keys');
  const range = { prefix: glob.prefix, lengthMax: Math.min(count, keysPerPage) };
  const page = await keyspace.scan({
    ...range,
    after: pageEndByCursor.get(`${keyspace.database}:${cursor}`),
  });
  // Looking ahead lets a scan that fits in one page end with that page, as scripts often assume.
  const rest = page.last && (await keyspace.scan({ ...range, after: page.last, lengthMax: 1 }));
  const isLast = rest?.last === undefined;
  const keys = isLast ? [...page.keys, ...(rest?.keys ?? [])] : page.keys;
  // A cursor has at most 14 digits, so that it survives Lua's conversion of numbers to strings.
  const next = isLast ? '0' : String(1 + Math.floor(keyspace.random() * 2 ** 46));
  if (!isLast)
    pageEndByCursor.set(`${keyspace.database}:${next}`, Buffer.from(page.last ?? noBytes));
  const { work } = keyspace;
  const ofType = keys.filter((each) => type === undefined || type === each.type);
  const found = await glob.filter(ofType, ({ key }) => key, work);
  return array([bulk(next), await arrayReply(work, found, ({ key }) => bulk(key))]);
};
