/**
 * The scripting commands EVAL, EVALSHA, SCRIPT and FUNCTION. A script executes as a slot command,
 * and can use keys that it has not declared. Each node caches the scripts that it has seen, so that
 * clients can refer to them by their SHA-1 hash.
 */
import { LRUCache } from 'lru-cache';
import { MiB, noBytes } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { isCrossSlotError } from '../../shard/base/shard-errors.js';
import {
  findOptionalKeysAfterCount,
  parseIntegerArg,
  areValidFlushArgs,
  unknownSubcommandError,
  toUpperCase,
  arityError,
} from '../protocol/arguments.js';
import { CommandError, noKeys, type Command, type SlotHandler } from '../command.js';
import { listSubcommands } from './support/subcommands.js';
import { createCommandBuilder } from './support/command-builder.js';
import { array, bulk, integer, ok, type Reply } from '../protocol/reply.js';
import { sha1hex } from '../scripts/lua-library.js';
import { compileLua } from '../scripts/lua.js';
import { runScript, type ScriptExecution } from '../scripts/script-run.js';

const define = createCommandBuilder('scripting');

interface Script extends Pick<ScriptExecution, 'code' | 'hash' | 'isReadOnly'> {
  /** The script exactly as the client sent it, including any shebang line. */
  readonly source: Buffer;
  /** True if the script has a shebang line without the flag `no-writes`. */
  readonly declaresWrites: boolean;
}

export const scriptCacheBytesMax = 32 * MiB;

const scriptCache = new LRUCache<string, Script>({
  maxSize: scriptCacheBytesMax,
  sizeCalculation: ({ code, source, hash }) => code.length + source.byteLength + hash.length,
});

/** Recognises the source that EVALSHA was rewritten to, so that it is not hashed on every call. */
const scriptsBySource = new WeakMap<Buffer, Script>();

/**
 * The hashes of the scripts that have accessed a key of another slot in database 0. They start in a
 * round at once, because each failed attempt in one slot makes the other jobs of its batch run again.
 */
const leavingScripts = new LRUCache<string, true>({ max: 4096 });

const knownShebangFlags = [
  'no-writes',
  'allow-oom',
  'allow-stale',
  'no-cluster',
  'allow-cross-slot-keys',
];

/** Parses the flags in a script's shebang line, such as `#!lua flags=no-writes`. */
function parseShebangFlags(source: string): readonly string[] {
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
  const unknown = flags.find((flag) => !knownShebangFlags.includes(flag));
  if (unknown === undefined) return flags;
  throw new CommandError(`ERR Unexpected flag in script shebang: ${unknown}`);
}

async function compileAndCache(arg = noBytes): Promise<Script> {
  const rewritten = scriptsBySource.get(arg);
  if (rewritten !== undefined && scriptCache.has(rewritten.hash)) return rewritten;
  const source = arg.toString('latin1');
  const hash = sha1hex(source);
  const cached = scriptCache.get(hash);
  if (cached !== undefined) return cached;
  const isReadOnly = parseShebangFlags(source).includes('no-writes');
  // The shebang's line break is kept, so that line numbers in errors match the original source.
  const code = source.replace(/^#!.*/, '');
  const syntaxProblem = await compileLua(code);
  if (syntaxProblem !== undefined)
    throw new CommandError(`ERR Error compiling script (new function): ${syntaxProblem}`);
  const declaresWrites = source.startsWith('#!') && !isReadOnly;
  const script = { source: Buffer.from(arg), hash, code, isReadOnly, declaresWrites };
  scriptCache.set(hash, script);
  scriptsBySource.set(script.source, script);
  return script;
}

const normalizeHash = (hash = noBytes): string => hash.toString('latin1').toLowerCase();

function hashSource(source = noBytes): string {
  return scriptsBySource.get(source)?.hash ?? sha1hex(source.toString('latin1'));
}

const createLeavingTest =
  (findHash: (arg?: Buffer) => string) =>
  (argv: readonly Buffer[], database: number): boolean =>
    database === 0 && leavingScripts.size > 0 && leavingScripts.has(findHash(argv[1]));

function getCachedScript(arg?: Buffer): Script {
  const script = scriptCache.get(normalizeHash(arg));
  if (script !== undefined) return script;
  throw new CommandError('NOSCRIPT No matching script. Please use EVAL.');
}

/**
 * Creates a function that rewrites EVALSHA to EVAL with the cached source, because the leader may
 * not have seen the script.
 */
const createEvalRewriter =
  (name: string) =>
  (argv: readonly Buffer[], resolved: Set<string>): readonly Buffer[] => {
    const hash = normalizeHash(argv[1]);
    // One EVAL caches the script for the rest of the job, unless its number of keys is invalid.
    const reference = `${hash} ${argv[2]?.toString('latin1') ?? ''} ${argv.length}`;
    const script = resolved.has(reference) ? undefined : scriptCache.get(hash);
    resolved.add(reference);
    return script === undefined ? argv : [Buffer.from(name), script.source, ...argv.slice(2)];
  };

/** Creates a function that rewrites EVAL to EVALSHA. ioredis sends each script once per connection. */
const createEvalShortener =
  (name: string) =>
  (argv: readonly Buffer[]): readonly Buffer[] => {
    const hash = hashSource(argv[1]);
    return scriptCache.has(hash) ? [Buffer.from(name), Buffer.from(hash), ...argv.slice(2)] : argv;
  };

/**
 * Caches the script of an EVAL that this node forwards. The client may use its hash for as long as
 * the connection lasts, although the leader can change meanwhile.
 */
function cacheForwardedScript(argv: readonly Buffer[]): readonly Buffer[] {
  // If the script does not compile, the leader reports that to the client.
  compileAndCache(argv[1]).catch(() => undefined);
  return argv;
}

function splitKeysAndArgs([countArg, ...rest]: readonly Buffer[]): Pick<
  ScriptExecution,
  'keys' | 'args'
> {
  const count = parseIntegerArg(countArg);
  if (count > rest.length)
    throw new CommandError("ERR Number of keys can't be greater than number of args");
  if (count < 0) throw new CommandError("ERR Number of keys can't be negative");
  return { keys: rest.slice(0, count), args: rest.slice(count) };
}

const scriptHelp = [
  'SCRIPT <subcommand> [<arg> ...]. Subcommands are:',
  'EXISTS <sha1> [<sha1> ...]',
  '    Tell which of these scripts this node has cached.',
  'FLUSH [ASYNC|SYNC]',
  "    Empty this node's script cache.",
  'KILL',
  '    Reply NOTBUSY, because a script that runs too long is stopped automatically.',
  'LOAD <script>',
  '    Compile and cache a script, and return its SHA-1 hash.',
  'HELP',
  '    Show this text.',
];

const scriptCommand: SlotHandler = async ([subcommand, ...args]) => {
  const name = toUpperCase(subcommand);
  if (name === 'LOAD') {
    if (args.length !== 1) throw arityError('script|load');
    return bulk((await compileAndCache(args[0])).hash);
  }
  if (name === 'EXISTS') {
    if (args.length === 0) throw arityError('script|exists');
    return array(args.map((arg) => integer(scriptCache.has(normalizeHash(arg)) ? 1 : 0)));
  }
  if (name === 'FLUSH') {
    if (args.length > 1 || !['', 'SYNC', 'ASYNC'].includes(toUpperCase(args[0])))
      throw new CommandError('ERR SCRIPT FLUSH only support SYNC|ASYNC option');
    scriptCache.clear();
    leavingScripts.clear();
    return ok;
  }
  if (name === 'KILL' || name === 'HELP') {
    if (args.length > 0) throw arityError(`script|${name.toLowerCase()}`);
    if (name === 'HELP') return array(scriptHelp.map((text) => ({ kind: 'status', text })));
    // Redis accepts SCRIPT KILL once a script has run for 5 s, and by then Quorate has stopped it.
    throw new CommandError('NOTBUSY No scripts in execution right now.');
  }
  throw new CommandError(
    `ERR unknown subcommand '${subcommand?.toString() ?? ''}'. Try SCRIPT HELP.`,
  );
};

/**
 * Handles FUNCTION FLUSH, which trivially succeeds because Quorate does not support Redis
 * functions.
 */
function functionCommand([subcommand, ...rest]: readonly Buffer[]): Reply {
  if (toUpperCase(subcommand) !== 'FLUSH')
    throw unknownSubcommandError(subcommand, 'FUNCTION FLUSH');
  if (areValidFlushArgs(rest)) return ok;
  throw new CommandError('ERR FUNCTION FLUSH only supports SYNC|ASYNC option');
}

const scriptOptions = {
  keys: noKeys,
  findKeys: findOptionalKeysAfterCount(2),
  loadsKeys: true,
  isBulk: true,
  forbiddenInScripts: true,
};

/** Defines the scripting commands. Scripts look up the commands that they call with `findCommand`. */
export function createScriptingCommands(
  findCommand: ScriptExecution['findCommand'],
): readonly Command[] {
  const createEvalHandler =
    (findScript: (arg?: Buffer) => Script | Promise<Script>, isReadOnly: boolean): SlotHandler =>
    async ([arg, ...rest], keyspace, job) => {
      const { keys, args } = splitKeysAndArgs(rest);
      const found = await findScript(arg);
      if (isReadOnly && found.declaresWrites)
        throw new CommandError('ERR Can not execute a script with write flag using *_ro command.');
      // A spread would give this object a new V8 hidden class each time, which slows every call.
      const execution = {
        code: found.code,
        hash: found.hash,
        keys,
        args,
        keyspace,
        job: job && { ...job, isInScript: true },
        findCommand,
        isReadOnly: isReadOnly || found.isReadOnly,
      };
      try {
        return await runScript(execution);
      } catch (cause) {
        if (cause instanceof KvError && isCrossSlotError(cause) && keyspace.database === 0)
          leavingScripts.set(found.hash, true);
        throw cause;
      }
    };
  const options = { ...scriptOptions, leavesSlot: createLeavingTest(normalizeHash) };
  const evalOptions = {
    ...options,
    leavesSlot: createLeavingTest(hashSource),
    rewriteForLeader: cacheForwardedScript,
  };
  return [
    define.write('eval', -3, createEvalHandler(compileAndCache, false), {
      ...evalOptions,
      shortenForLeader: createEvalShortener('evalsha'),
    }),
    define.read('eval_ro', -3, createEvalHandler(compileAndCache, true), {
      ...evalOptions,
      shortenForLeader: createEvalShortener('evalsha_ro'),
    }),
    define.write('evalsha', -3, createEvalHandler(getCachedScript, false), {
      ...options,
      rewriteForLeader: createEvalRewriter('eval'),
    }),
    define.read('evalsha_ro', -3, createEvalHandler(getCachedScript, true), {
      ...options,
      rewriteForLeader: createEvalRewriter('eval_ro'),
    }),
    define.read('script', -2, scriptCommand, {
      keys: noKeys,
      permission: 'user',
      subcommands: listSubcommands({ load: 3, exists: -3, flush: -2 }),
      // SCRIPT FLUSH needs write permission on all keys, because it removes the cached scripts of
      // all users.
      subcommandPermissions: new Map([['flush', 'writeAll']]),
      forbiddenInScripts: true,
    }),
    define.node('function', -2, functionCommand, {
      forbiddenInScripts: true,
      subcommands: listSubcommands({ flush: -2 }),
    }),
  ];
}
