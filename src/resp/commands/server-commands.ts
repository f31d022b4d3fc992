/** Commands on the server as a whole: its parameters, and all keys at once. */
import { randomInt } from 'node:crypto';
import { encodeCursor } from '../../shard/scan-cursor.js';
import { slot, slotCount } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import { syntaxError, upper, wrongNumber } from '../arguments.js';
import { CommandError, noKeys, type CommandContext, type NodeCommand } from '../command.js';
import { Glob } from './glob.js';
import { keyPages } from './key-pages.js';
import { bulk, error, integer, nil, ok, type Reply } from '../reply.js';
import { all, partlyApplied, promised } from '../slot-call.js';

/** Keys that are deleted at the same time. */
const flushedAtOnce = 1000;
/** Keys next to each other that RANDOMKEY chooses from. */
const drawnFrom = 32;

function config(words: readonly Buffer[], { parameters, resetCounts }: CommandContext): Reply {
  const [action, ...rest] = words;
  const texts = rest.map((word) => word.toString('latin1'));
  switch (upper(action)) {
    case 'GET': {
      if (texts.length === 0) throw wrongNumber('config|get');
      const patterns = texts.map((text) => new Glob(Buffer.from(text.toLowerCase(), 'latin1')));
      const found = parameters.find(patterns);
      return { kind: 'map', entries: found.map(([name, value]) => [bulk(name), bulk(value)]) };
    }
    case 'SET': {
      if (texts.length === 0 || texts.length % 2 === 1) throw wrongNumber('config|set');
      const places = Array.from({ length: texts.length / 2 }, (_, at) => 2 * at);
      const problem = parameters.set(places.map((at) => [texts[at] ?? '', texts[at + 1] ?? '']));
      return problem === undefined ? ok : error(problem);
    }
    case 'RESETSTAT':
      resetCounts?.();
      return ok;
    default:
      throw unknownAction(action, 'CONFIG GET, SET or RESETSTAT');
  }
}

/** There are no functions, so all are gone. */
function functions([action, ...rest]: readonly Buffer[]): Reply {
  if (upper(action) !== 'FLUSH') throw unknownAction(action, 'FUNCTION FLUSH');
  if (isFlushMode(rest)) return ok;
  throw new CommandError('ERR FUNCTION FLUSH only supports SYNC|ASYNC option');
}

function unknownAction(action: Buffer | undefined, remedy: string): CommandError {
  const name = action?.toString('latin1').slice(0, 128) ?? '';
  return new CommandError(`ERR unknown subcommand '${name}'. Try ${remedy}.`);
}

const isFlushMode = (words: readonly Buffer[]): boolean =>
  words.length === 0 || (words.length === 1 && ['ASYNC', 'SYNC'].includes(upper(words[0])));

/** Deletes the keys that are there when their turn comes. */
async function flush(words: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const { store, mayFlush } = context;
  if (!isFlushMode(words)) throw new CommandError(syntaxError);
  if (!mayFlush)
    throw new CommandError(
      'ERR this command deletes all keys, and is off: start each node with --redis-flush true',
    );
  const condition = { kind: 'none' } as const;
  let hasDeleted = false;
  try {
    for await (const keys of keyPages(context, { lengthMax: flushedAtOnce })) {
      await all(
        keys.map((key) =>
          promised((done) => {
            store.write({ kind: 'delete', key, condition, returnPrevious: false }, done);
          }),
        ),
      );
      hasDeleted ||= keys.length > 0;
    }
  } catch (problem) {
    throw hasDeleted ? partlyApplied(toKvError(problem)) : problem;
  }
  return ok;
}

/** One of the keys behind a random place, or one of the first if there is none behind it. */
async function randomKey(context: CommandContext): Promise<Reply> {
  const place = encodeCursor({ slot: slot(randomInt(slotCount)), from: new Uint8Array() });
  for (const cursor of [place, undefined])
    for await (const keys of keyPages(context, { cursor, lengthMax: drawnFrom })) {
      const drawn = keys[randomInt(Math.max(1, keys.length))];
      if (drawn !== undefined) return bulk(drawn);
    }
  return nil;
}

export const serverCommands: readonly NodeCommand[] = [
  { name: 'config', arity: -2, flags: ['fast'], keys: noKeys, run: config },
  { name: 'function', arity: -2, flags: ['fast'], keys: noKeys, run: functions },
  {
    name: 'dbsize',
    arity: 1,
    flags: ['readonly'],
    keys: noKeys,
    run: async (_, { countKeys }) => integer(await countKeys()),
  },
  {
    name: 'randomkey',
    arity: 1,
    flags: ['readonly'],
    keys: noKeys,
    run: (_, context) => randomKey(context),
  },
  ...['flushall', 'flushdb'].map((name): NodeCommand => ({
    name,
    arity: -1,
    flags: ['write'],
    keys: noKeys,
    run: flush,
  })),
];
