/**
 * The scripting commands EVAL, EVALSHA, SCRIPT and FUNCTION. A script executes as a slot command on
 * the keys that it declares. Each node caches the scripts that it has seen, so that clients can
 * refer to them by their SHA-1 hash.
 */
import { LRUCache } from 'lru-cache';
import { MiB } from '../../bytes.js';
import {
  anyKeysBehindCount,
  integerIn,
  isFlushMode,
  unknownAction,
  upper,
  wrongNumber,
} from '../protocol/arguments.js';
import { CommandError, noKeys, type Command, type SlotHandler } from '../command.js';
import { createCommandBuilder, none } from './support/command-builder.js';
import { array, bulk, integer, ok, type Reply } from '../protocol/reply.js';
import { sha1hex } from '../scripts/lua-library.js';
import { compileLua } from '../scripts/lua.js';
import { runScript, type ScriptRun } from '../scripts/script-run.js';

const define = createCommandBuilder('scripting');

interface Script extends Pick<ScriptRun, 'code' | 'hash' | 'isReadOnly'> {
  /** The script exactly as the client sent it, including any shebang line. */
  readonly source: Buffer;
}

const scripts = new LRUCache<string, Script>({
  maxSize: 32 * MiB,
  sizeCalculation: ({ code, source, hash }) => code.length + source.byteLength + hash.length,
});

const knownFlags = ['no-writes', 'allow-oom', 'allow-stale', 'no-cluster', 'allow-cross-slot-keys'];

/** Parses the flags in a script's shebang line, such as `#!lua flags=no-writes`. */
function flagsIn(source: string): readonly string[] {
  if (!source.startsWith('#!')) return [];
  const end = source.indexOf('\n');
  if (end < 0) throw new CommandError('ERR Invalid script shebang');
  const [engine = '', ...options] = source.slice(0, end).split(' ');
  if (engine !== '#!lua')
    throw new CommandError(`ERR Unexpected engine in script shebang: ${engine}`);
  const flags = options.flatMap((option) => {
    if (option.startsWith('flags=')) return option.slice(6).split(',').filter(Boolean);
    throw new CommandError(`ERR Unknown lua shebang option: ${option}`);
  });
  const unknown = flags.find((flag) => !knownFlags.includes(flag));
  if (unknown === undefined) return flags;
  throw new CommandError(`ERR Unexpected flag in script shebang: ${unknown}`);
}

async function remember(word = none): Promise<Script> {
  const source = word.toString('latin1');
  const hash = sha1hex(source);
  const known = scripts.get(hash);
  if (known !== undefined) return known;
  const isReadOnly = flagsIn(source).includes('no-writes');
  // The shebang's line break is kept, so that line numbers in errors match the original source.
  const code = source.replace(/^#!.*/, '');
  const problem = await compileLua(code);
  if (problem !== undefined)
    throw new CommandError(`ERR Error compiling script (new function): ${problem}`);
  const script = { source: Buffer.from(word), hash, code, isReadOnly };
  scripts.set(hash, script);
  return script;
}

const nameIn = (hash = none): string => hash.toString('latin1').toLowerCase();

function recall(word?: Buffer): Script {
  const script = scripts.get(nameIn(word));
  if (script !== undefined) return script;
  throw new CommandError('NOSCRIPT No matching script. Please use EVAL.');
}

/**
 * Creates a function that rewrites EVALSHA to EVAL with the cached source, because the leader may
 * not have seen the script.
 */
const withSource =
  (name: string) =>
  (words: readonly Buffer[]): readonly Buffer[] => {
    const script = scripts.get(nameIn(words[1]));
    return script === undefined ? words : [Buffer.from(name), script.source, ...words.slice(2)];
  };

function keysAndWords([countWord, ...rest]: readonly Buffer[]): Pick<ScriptRun, 'keys' | 'words'> {
  const count = integerIn(countWord);
  if (count > rest.length)
    throw new CommandError("ERR Number of keys can't be greater than number of args");
  if (count < 0) throw new CommandError("ERR Number of keys can't be negative");
  return { keys: rest.slice(0, count), words: rest.slice(count) };
}

const scriptCommand: SlotHandler = async ([action, ...words]) => {
  const name = upper(action);
  if (name === 'LOAD') {
    if (words.length !== 1) throw wrongNumber('script|load');
    return bulk((await remember(words[0])).hash);
  }
  if (name === 'EXISTS') {
    if (words.length === 0) throw wrongNumber('script|exists');
    return array(words.map((word) => integer(scripts.has(nameIn(word)) ? 1 : 0)));
  }
  if (name === 'FLUSH') {
    if (words.length > 1 || !['', 'SYNC', 'ASYNC'].includes(upper(words[0])))
      throw new CommandError('ERR SCRIPT FLUSH only support SYNC|ASYNC option');
    scripts.clear();
    return ok;
  }
  throw new CommandError(`ERR unknown subcommand '${action?.toString() ?? ''}'. Try SCRIPT HELP.`);
};

/**
 * Handles FUNCTION FLUSH, which trivially succeeds because Quorate does not support Redis
 * functions.
 */
function functionCommand([action, ...rest]: readonly Buffer[]): Reply {
  if (upper(action) !== 'FLUSH') throw unknownAction(action, 'FUNCTION FLUSH');
  if (isFlushMode(rest)) return ok;
  throw new CommandError('ERR FUNCTION FLUSH only supports SYNC|ASYNC option');
}

/** Defines the scripting commands. Scripts look up the commands that they call with `commandOf`. */
export function createScriptingCommands(commandOf: ScriptRun['commandOf']): readonly Command[] {
  const createEvalHandler =
    (findScript: (word?: Buffer) => Script | Promise<Script>, isReadOnly: boolean): SlotHandler =>
    async ([word, ...rest], keyspace) => {
      const given = keysAndWords(rest);
      const found = await findScript(word);
      return runScript({
        ...found,
        ...given,
        keyspace,
        commandOf,
        isReadOnly: isReadOnly || found.isReadOnly,
      });
    };
  const options = { keys: noKeys, findKeys: anyKeysBehindCount(2), forbiddenInScripts: true };
  return [
    define.write('eval', -3, createEvalHandler(remember, false), options),
    define.read('eval_ro', -3, createEvalHandler(remember, true), options),
    define.write('evalsha', -3, createEvalHandler(recall, false), {
      ...options,
      rewriteForLeader: withSource('eval'),
    }),
    define.read('evalsha_ro', -3, createEvalHandler(recall, true), {
      ...options,
      rewriteForLeader: withSource('eval_ro'),
    }),
    define.read('script', -2, scriptCommand, {
      keys: noKeys,
      permission: 'user',
      // SCRIPT FLUSH removes the scripts of all users.
      subcommandPermissions: new Map([['flush', 'writeAll']]),
      forbiddenInScripts: true,
    }),
    define.node('function', -2, functionCommand, { forbiddenInScripts: true }),
  ];
}
