/** The server commands, such as CONFIG, DBSIZE, FLUSHALL and TIME. */
import { toKvError } from '../../../wire/status.js';
import {
  isFlushMode,
  syntaxError,
  unknownAction,
  upper,
  wrongNumber,
} from '../../protocol/arguments.js';
import {
  CommandError,
  type Command,
  type CommandContext,
  type NodeHandler,
  type SlotHandler,
} from '../../command.js';
import { info } from './info.js';
import { all, partlyApplied, promised } from '../../execution/partial-failure.js';
import { array, bulk, error, integer, ok, type Reply } from '../../protocol/reply.js';
import { Glob } from '../../protocol/glob.js';
import { keyPages } from '../support/key-scan.js';
import { memoryCommand } from './memory.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

/** FLUSHALL deletes this many keys concurrently. */
const flushedAtOnce = 1000;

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

/**
 * Handles FLUSHALL and FLUSHDB by scanning and deleting page by page. The command is not atomic, so
 * keys written meanwhile may survive.
 */
async function flushall(words: readonly Buffer[], context: CommandContext): Promise<Reply> {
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

function acl([action]: readonly Buffer[], { caller }: CommandContext): Reply {
  if (upper(action) === 'WHOAMI') return bulk(caller.login.name);
  throw new CommandError(
    'ERR unknown subcommand. Try ACL WHOAMI; `quorate auth` changes users and rights.',
  );
}

function time(_: readonly Buffer[], { wallMs }: CommandContext): Reply {
  const now = wallMs();
  const microseconds = Math.floor((now % 1000) * 1000);
  return array([bulk(String(Math.floor(now / 1000))), bulk(String(microseconds))]);
}

/** Inside a script, TIME returns the time against which the script's keys expire. */
const timeInScript: SlotHandler = (_, { nowMs }) =>
  array([Math.floor(nowMs / 1000), (nowMs % 1000) * 1000].map(String).map(bulk));

const dbsize: NodeHandler = async (_, { countKeys }) => integer(await countKeys());

export const serverCommands: readonly Command[] = [
  define.node('acl', -2, acl, { permission: 'user', forbiddenInScripts: true }),
  define.node('config', -2, config, { forbiddenInScripts: true }),
  define.node('dbsize', 1, dbsize, { flags: ['readonly'], permission: 'readAll' }),
  define.node('flushall', -1, flushall, { flags: ['write'], permission: 'writeAll' }),
  define.node('flushdb', -1, flushall, { flags: ['write'], permission: 'writeAll' }),
  define.node('info', -1, info, { permission: 'user' }),
  define.node('time', 1, time, { permission: 'user', executeInScript: timeInScript }),
  memoryCommand,
];
