/** SCAN, KEYS and RANDOMKEY, which iterate over the keyspace slot by slot. */
import { randomInt } from 'node:crypto';
import { decodeCursor, encodeCursor } from '../../../shard/scan-cursor.js';
import { toStoredKey } from '../../../slots/databases.js';
import { keySuccessor } from '../../../slots/pins.js';
import { slot as toSlot, slotCount } from '../../../slots/slot.js';
import { CommandError, type CommandContext, type NodeCommand } from '../../command.js';
import { array, bulk, nil, type Reply } from '../../protocol/reply.js';
import { findLiteralPrefix } from '../../protocol/glob.js';
import { allSlots, readKeyPage, scanKeyPages, listSlotsToScan } from '../support/key-scan.js';
import { createCursorEncoder, decodeCursorSlot, type ScanState } from './scan-cursors.js';
import {
  keysInJob,
  keysInReplyMax,
  randomkeyInJob,
  scanInJob,
  tooManyKeysError,
} from './scan-in-job.js';
import { compileGlob, parseScanOptions } from '../support/scan-options.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const keysPerPageMax = 10_000;
/** RANDOMKEY reads this many consecutive keys, and picks one of them at random. */
const randomKeyCandidates = 32;
const numberedDatabaseCandidates = 1000;
const emptyBytes = new Uint8Array();

async function scan(args: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const [cursorArg = emptyBytes, ...options] = args;
  const text = Buffer.from(cursorArg).toString('latin1');
  const number = /^\d{1,16}$/.test(text) ? Number(text) : -1;
  const { glob, count, type } = parseScanOptions(options, true);
  const { scanCursors } = context;
  const { prefix } = glob;
  const { database } = context.client;
  const { cursor, slots } = await resolveCursor(number, toStoredKey(database, prefix), context);
  const lengthMax = Math.min(count, keysPerPageMax);
  const page = await readKeyPage(context, { slots, database, prefix, cursor, lengthMax });
  const nextPosition = page.done ? undefined : decodeCursor(page.cursor);
  const next = nextPosition === undefined ? 0 : scanCursors.issueCursor(nextPosition, slots);
  const found = page.kvs.filter(
    (kv) => glob.matches(kv.key) && (type === undefined || type === (kv.type || 'string')),
  );
  return array([bulk(String(next)), array(found.map(({ key }) => bulk(key)))]);
}

/**
 * Resolves a numeric SCAN cursor, which this node or another one issued, to a scan position. Only
 * keys with the pattern's prefix are compared. Otherwise a forged cursor could reveal the existence
 * of a key that the user may not read.
 */
async function resolveCursor(
  number: number,
  prefix: Uint8Array,
  context: CommandContext,
): Promise<ScanState> {
  if (number === 0) return { cursor: undefined, slots: listSlotsToScan(context) };
  const { store, scanCursors } = context;
  const slot = number < 0 ? undefined : decodeCursorSlot(number);
  if (slot === undefined) throw new CommandError('ERR invalid cursor');
  const remembered = scanCursors.find(number);
  if (remembered !== undefined) return remembered;
  const slotStart = encodeCursor({ slot, from: emptyBytes });
  const slots = listSlotsToScan(context);
  const toCursorNumber = createCursorEncoder(slots);
  if (toCursorNumber({ slot, from: emptyBytes }) === number) return { cursor: slotStart, slots };
  for (let cursor: Uint8Array | undefined = slotStart; cursor !== undefined;) {
    const page = await store.scan({ prefix, slot, cursor, lengthMax: keysPerPageMax });
    const found = page.kvs
      .map(({ key }) => ({ slot, from: keySuccessor(key) }))
      .find((position) => toCursorNumber(position) === number);
    if (found !== undefined) return { cursor: encodeCursor(found), slots };
    cursor = page.done ? undefined : page.cursor;
  }
  return { cursor: slotStart, slots: allSlots };
}

async function keys([pattern]: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const glob = compileGlob(pattern ?? Buffer.alloc(0));
  const found: Uint8Array[] = [];
  for await (const page of scanKeyPages(context, {
    database: context.client.database,
    prefix: glob.prefix,
    lengthMax: keysPerPageMax,
  })) {
    for (const { key } of page) if (glob.matches(key)) found.push(key);
    if (found.length > keysInReplyMax) throw tooManyKeysError();
  }
  return array(found.map(bulk));
}

/**
 * Handles RANDOMKEY: scans a few keys, starting at a random slot, and picks one. If that scan finds
 * no key, starts again at slot 0. A numbered database has only one slot, so more keys are read.
 */
async function randomkey(_: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const randomStart = encodeCursor({ slot: toSlot(randomInt(slotCount)), from: new Uint8Array() });
  const { database } = context.client;
  const lengthMax = database === 0 ? randomKeyCandidates : numberedDatabaseCandidates;
  for (const cursor of [randomStart, undefined])
    for await (const keys of scanKeyPages(context, { database, cursor, lengthMax })) {
      const randomKey = keys[randomInt(Math.max(1, keys.length))];
      if (randomKey !== undefined) return bulk(randomKey.key);
    }
  return nil;
}

/** Returns the literal prefix of SCAN's MATCH pattern, for the permission check. */
function findScanPrefixes(
  [, ...options]: readonly Buffer[],
  database: number,
): readonly Uint8Array[] {
  try {
    return [toStoredKey(database, parseScanOptions(options, true).glob.prefix)];
  } catch (cause) {
    // With invalid options, SCAN fails with this same error and reveals no keys, so no prefix needs
    // a permission check.
    if (cause instanceof CommandError) return [];
    throw cause;
  }
}

export const scanCommands: readonly NodeCommand[] = [
  define.node('scan', -2, scan, {
    executeInScript: scanInJob,
    flags: ['readonly'],
    permission: 'readPrefix',
    findPrefixes: findScanPrefixes,
  }),
  define.node('keys', 2, keys, {
    executeInScript: keysInJob,
    flags: ['readonly'],
    permission: 'readPrefix',
    findPrefixes: (patterns, database) =>
      patterns.map((pattern) => toStoredKey(database, findLiteralPrefix(pattern))),
  }),
  define.node('randomkey', 1, randomkey, {
    executeInScript: randomkeyInJob,
    flags: ['readonly'],
    permission: 'readDatabase',
  }),
];
