/**
 * KEYS, SCAN, RANDOMKEY and DBSIZE inside a script or transaction. A numbered database is one slot,
 * so the job's snapshot covers it, and the result includes the job's own writes.
 */
import { LRUCache } from 'lru-cache';
import type { ScannedKey } from '../../../shard/values/key-source.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { CommandError, type SlotHandler } from '../../command.js';
import { array, bulk, integer, nil } from '../../protocol/reply.js';
import { emptyBuffer } from '../support/command-builder.js';
import { compileGlob, parseScanOptions } from '../support/scan-options.js';

const keysPerPage = 1000;
/** KEYS returns all matches in one reply, so their number is limited. */
export const keysInReplyMax = 100_000;

export function tooManyKeysError(): CommandError {
  return new CommandError(
    `ERR more than ${keysInReplyMax} keys match: use SCAN, which answers in pages`,
  );
}

/**
 * The last key of each recent SCAN page, by cursor. A scan with an unknown cursor starts again,
 * which SCAN's guarantees allow.
 */
const lastKeyByCursor = new LRUCache<string, Buffer>({ max: 4096 });

function checkDatabase(name: string, { database }: TransactionKeyspace): void {
  if (database === 0)
    throw new CommandError(
      `ERR the command '${name}' spans all slots of database 0, so a script cannot call it: use a numbered database (SELECT 1 on the plain port)`,
    );
}

async function* scanPages(
  name: string,
  keyspace: TransactionKeyspace,
  prefix: Uint8Array = emptyBuffer,
): AsyncGenerator<readonly ScannedKey[]> {
  checkDatabase(name, keyspace);
  let after: Uint8Array | undefined;
  do {
    const { keys, last } = await keyspace.scan({ prefix, after, lengthMax: keysPerPage });
    yield keys;
    after = last;
  } while (after !== undefined);
}

export const keysInJob: SlotHandler = async ([pattern = emptyBuffer], keyspace) => {
  const glob = compileGlob(pattern);
  const found: Uint8Array[] = [];
  for await (const page of scanPages('keys', keyspace, glob.prefix)) {
    for (const { key } of page) if (glob.matches(key)) found.push(key);
    if (found.length > keysInReplyMax) throw tooManyKeysError();
  }
  return array(found.map(bulk));
};

export const dbsizeInJob: SlotHandler = async (_, keyspace) => {
  let count = 0;
  for await (const page of scanPages('dbsize', keyspace)) count += page.length;
  return integer(count);
};

/** Picks a key of the first page, because a fair choice would have to read the whole database. */
export const randomkeyInJob: SlotHandler = async (_, keyspace) => {
  for await (const page of scanPages('randomkey', keyspace)) {
    const chosen = page[Math.floor(keyspace.random() * page.length)];
    if (chosen !== undefined) return bulk(chosen.key);
  }
  return nil;
};

export const scanInJob: SlotHandler = async ([cursorArg = emptyBuffer, ...options], keyspace) => {
  checkDatabase('scan', keyspace);
  const cursor = cursorArg.toString('latin1');
  if (!/^\d{1,20}$/.test(cursor)) throw new CommandError('ERR invalid cursor');
  const { glob, count, type } = parseScanOptions(options, true);
  const range = { prefix: glob.prefix, lengthMax: Math.min(count, keysPerPage) };
  const page = await keyspace.scan({ ...range, after: lastKeyByCursor.get(cursor) });
  // Looking ahead lets a scan that fits in one page end with that page, as scripts often assume.
  const rest = page.last && (await keyspace.scan({ ...range, after: page.last, lengthMax: 1 }));
  const isLast = rest?.last === undefined;
  const keys = isLast ? [...page.keys, ...(rest?.keys ?? [])] : page.keys;
  // A cursor has at most 14 digits, so that it survives Lua's conversion of numbers to strings.
  const next = isLast ? '0' : String(1 + Math.floor(keyspace.random() * 2 ** 46));
  if (!isLast) lastKeyByCursor.set(next, Buffer.from(page.last ?? emptyBuffer));
  const found = keys.filter(
    (each) => glob.matches(each.key) && (type === undefined || type === each.type),
  );
  return array([bulk(next), array(found.map(({ key }) => bulk(key)))]);
};
