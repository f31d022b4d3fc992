/** SCAN and KEYS: the keys of all shards, slot by slot. */
import { randomInt } from 'node:crypto';
import { decodeCursor, encodeCursor } from '../../../shard/scan-cursor.js';
import { keySuccessor } from '../../../slots/pins.js';
import { slot as toSlot, slotCount } from '../../../slots/slot.js';
import { CommandError, type CommandContext, type NodeCommand } from '../../command.js';
import { array, bulk, nil, type Reply } from '../../protocol/reply.js';
import { literalPrefix } from '../../protocol/glob.js';
import { allSlots, keyPage, keyPages, slotsToWalk } from '../support/key-scan.js';
import { cursorNumbers, slotOfCursor, type ScanPlace } from './scan-cursors.js';
import { globOf, scanOptions } from '../support/scan-options.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const countMax = 10_000;
/** KEYS answers in one piece. */
const keysMax = 100_000;
/** Keys next to each other that RANDOMKEY chooses from. */
const drawnFrom = 32;
const nothing = new Uint8Array();

async function scan(words: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const [position = nothing, ...options] = words;
  const text = Buffer.from(position).toString('latin1');
  const number = /^\d{1,16}$/.test(text) ? Number(text) : -1;
  const { glob, count, type } = scanOptions(options, true);
  const { cursors } = context;
  const { cursor, slots } = await placeOf(number, glob.prefix, context);
  const lengthMax = Math.min(count, countMax);
  const page = await keyPage(context, { slots, prefix: glob.prefix, cursor, lengthMax });
  const place = page.done ? undefined : decodeCursor(page.cursor);
  const next = place === undefined ? 0 : cursors.give(place, slots);
  const found = page.kvs.filter(
    (kv) => glob.matches(kv.key) && (type === undefined || type === (kv.type || 'string')),
  );
  return array([bulk(String(next)), array(found.map(({ key }) => bulk(key)))]);
}

/**
 * The scan's own cursor behind a number that this node or another one gave out. Only keys with the prefix of the pattern
 * are compared: otherwise a made-up number would tell whether a key exists that the user may not read.
 */
async function placeOf(
  number: number,
  prefix: Uint8Array,
  context: CommandContext,
): Promise<ScanPlace> {
  if (number === 0) return { cursor: undefined, slots: slotsToWalk(context) };
  const { store, cursors } = context;
  const slot = number < 0 ? undefined : slotOfCursor(number);
  if (slot === undefined) throw new CommandError('ERR invalid cursor');
  const known = cursors.find(number);
  if (known !== undefined) return known;
  const beginning = encodeCursor({ slot, from: nothing });
  const slots = slotsToWalk(context);
  const numberOf = cursorNumbers(slots);
  if (numberOf({ slot, from: nothing }) === number) return { cursor: beginning, slots };
  for (let cursor: Uint8Array | undefined = beginning; cursor !== undefined;) {
    const page = await store.scan({ prefix, slot, cursor, lengthMax: countMax });
    const found = page.kvs
      .map(({ key }) => ({ slot, from: keySuccessor(key) }))
      .find((position) => numberOf(position) === number);
    if (found !== undefined) return { cursor: encodeCursor(found), slots };
    cursor = page.done ? undefined : page.cursor;
  }
  return { cursor: beginning, slots: allSlots };
}

async function keys([pattern]: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const glob = globOf(pattern ?? Buffer.alloc(0));
  const found: Uint8Array[] = [];
  for await (const page of keyPages(context, { prefix: glob.prefix, lengthMax: countMax })) {
    for (const key of page) if (glob.matches(key)) found.push(key);
    if (found.length > keysMax)
      throw new CommandError(
        `ERR more than ${keysMax} keys match: use SCAN, which answers in pages`,
      );
  }
  return array(found.map(bulk));
}

/** One of the keys behind a random place, or one of the first if there is none behind it. */
async function randomkey(_: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const place = encodeCursor({ slot: toSlot(randomInt(slotCount)), from: new Uint8Array() });
  for (const cursor of [place, undefined])
    for await (const keys of keyPages(context, { cursor, lengthMax: drawnFrom })) {
      const drawn = keys[randomInt(Math.max(1, keys.length))];
      if (drawn !== undefined) return bulk(drawn);
    }
  return nil;
}

/** Returns the literal prefix of SCAN's MATCH pattern, for the permission check. */
function findScanPrefixes([, ...options]: readonly Buffer[]): readonly Uint8Array[] {
  try {
    return [scanOptions(options, true).glob.prefix];
  } catch (problem) {
    // SCAN will reply with the same error, so it reveals no keys.
    if (problem instanceof CommandError) return [];
    throw problem;
  }
}

export const scanCommands: readonly NodeCommand[] = [
  define.node('scan', -2, scan, {
    flags: ['readonly'],
    permission: 'readPrefix',
    findPrefixes: findScanPrefixes,
  }),
  define.node('keys', 2, keys, {
    flags: ['readonly'],
    permission: 'readPrefix',
    findPrefixes: (patterns) => patterns.map(literalPrefix),
  }),
  define.node('randomkey', 1, randomkey, { flags: ['readonly'], permission: 'readAll' }),
];
