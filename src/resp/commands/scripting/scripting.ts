/**
 * The scripting commands EVAL, EVALSHA, SCRIPT and FUNCTION. A script executes as a slot command,
 * and can use keys that it has not declared. Clients refer to a script by its SHA-1 hash, which on the
 * plain port is valid on all nodes.
 */
import { encodeAscii, noBytes } from '../../../runtime/bytes.js';
import { KvError } from '../../../runtime/errors.js';
import { isCrossSlotError } from '../../../shard/base/shard-errors.js';
import {
  findOptionalKeysAfterCount,
  parseIntegerArg,
  areValidFlushArgs,
  unknownSubcommandError,
  toUpperCase,
  arityError,
} from '../../protocol/arguments.js';
import {
  noKeys,
  type Command,
  type JobContext,
  type SlotHandler,
} from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { listSubcommands } from '../support/subcommands.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { array, bulk, integer, ok, type Reply } from '../../protocol/reply.js';
import {
  clearScriptCache,
  compileAndCache,
  findOrCompile,
  hashSource,
  leavingScripts,
  normalizeHash,
  scriptCache,
  type Script,
} from '../../scripts/script-cache.js';
import { requirePermissions } from '../support/undeclared-keys.js';
import { Callees } from './script-calls.js';
import { runScript, toReply } from './script-run.js';

const define = createCommandBuilder('scripting');

const createLeavingTest =
  (findHash: (arg?: Buffer) => string) =>
  (argv: readonly Buffer[], database: number): boolean =>
    database === 0 && leavingScripts.size > 0 && leavingScripts.has(findHash(argv[1]));

/**
 * The hashes that each job has not found on any node. A transaction or a batch of pipelined commands
 * that repeats such a hash asks the other nodes only once.
 */
const missesByJob = new WeakMap<JobContext, Set<string>>();

function findScriptByHash(arg?: Buffer, job?: JobContext): Script | Promise<Script> {
  const hash = normalizeHash(arg);
  return scriptCache.get(hash) ?? findScriptInCluster(hash, job);
}

async function findScriptInCluster(hash: string, job: JobContext | undefined): Promise<Script> {
  if (job?.scripts !== undefined && isHash(hash)) {
    const misses = missesByJob.get(job) ?? new Set();
    const source =
      job.scripts.findLoadedSource(hash) ??
      (misses.has(hash) ? undefined : await job.scripts.fetchSource(hash));
    if (source !== undefined) return findOrCompile(source);
    missesByJob.set(job, misses.add(hash));
  }
  throw new CommandError('NOSCRIPT No matching script. Please use EVAL.');
}

const isHash = (text: string): boolean => /^[\da-f]{40}$/.test(text);

/** Handles SCRIPT EXISTS. */
async function checkScriptsExist(
  args: readonly Buffer[],
  job: JobContext | undefined,
): Promise<Reply> {
  const hashes = args.map((arg) => normalizeHash(arg));
  const isHere = hashes.map(
    (hash) => scriptCache.has(hash) || job?.scripts?.findLoadedSource(hash) !== undefined,
  );
  const missing = hashes.filter((hash, n) => isHere[n] === false && isHash(hash));
  const elsewhere = await job?.scripts?.findOnOtherNodes(missing);
  return array(
    hashes.map((hash, n) => integer(isHere[n] === true || elsewhere?.has(hash) === true ? 1 : 0)),
  );
}

function replaceScript(argv: readonly Buffer[], name: string, script: Buffer): readonly Buffer[] {
  const copy = argv.slice();
  copy[0] = encodeAscii(name);
  copy[1] = script;
  return copy;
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
    return script === undefined ? argv : replaceScript(argv, name, script.source);
  };

/** Creates a function that rewrites EVAL to EVALSHA. ioredis sends each script once per connection. */
const createEvalShortener =
  (name: string) =>
  (argv: readonly Buffer[]): readonly Buffer[] => {
    const hash = hashSource(argv[1]);
    return scriptCache.has(hash) ? replaceScript(argv, name, encodeAscii(hash)) : argv;
  };

/**
 * Caches the script of an EVAL that this node forwards. The client may use its hash for as long as
 * the connection lasts, although the leader can change meanwhile.
 */
function cacheForwardedScript(argv: readonly Buffer[]): readonly Buffer[] {
  // If the script does not compile, the leader reports that to the client.
  const found = findOrCompile(argv[1]);
  if (found instanceof Promise) found.catch(() => undefined);
  return argv;
}

/** Returns the index at which ARGV begins in the arguments of EVAL: `script numkeys key... arg...`. */
function findKeysEnd(args: readonly Buffer[]): number {
  const count = parseIntegerArg(args[1]);
  if (count > args.length - 2)
    throw new CommandError("ERR Number of keys can't be greater than number of args");
  if (count < 0) throw new CommandError("ERR Number of keys can't be negative");
  return 2 + count;
}

const scriptHelp = [
  'SCRIPT <subcommand> [<arg> ...]. Subcommands are:',
  'EXISTS <sha1> [<sha1> ...]',
  '    Tell which of these scripts are known.',
  'FLUSH [ASYNC|SYNC]',
  '    Remove all scripts.',
  'KILL',
  '    Reply NOTBUSY, because a script that runs too long is stopped automatically.',
  'LOAD <script>',
  '    Compile and store a script, and return its SHA-1 hash.',
  'HELP',
  '    Show this text.',
];

const scriptCommand: SlotHandler = async ([subcommand, ...args], _, job) => {
  const name = toUpperCase(subcommand);
  if (name === 'LOAD') {
    if (args.length !== 1) throw arityError('script|load');
    const { hash, source } = await compileAndCache(args[0]);
    // Only a user who may flush the scripts of all users may evict them.
    await job?.scripts?.load(hash, source, job.permissions?.covers('write', noBytes) ?? true);
    return bulk(hash);
  }
  if (name === 'EXISTS') {
    if (args.length === 0) throw arityError('script|exists');
    return checkScriptsExist(args, job);
  }
  if (name === 'FLUSH') {
    if (args.length > 1 || !['', 'SYNC', 'ASYNC'].includes(toUpperCase(args[0])))
      throw new CommandError('ERR SCRIPT FLUSH only support SYNC|ASYNC option');
    clearScriptCache();
    await job?.scripts?.flush();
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

/** Handles FUNCTION LIST and FLUSH. Quorate does not support Redis functions, so there are none. */
function functionCommand([subcommand, ...rest]: readonly Buffer[]): Reply {
  const name = toUpperCase(subcommand);
  if (name === 'LIST') return listFunctions(rest);
  if (name !== 'FLUSH') throw unknownSubcommandError(subcommand, 'FUNCTION LIST or FLUSH');
  if (areValidFlushArgs(rest)) return ok;
  throw new CommandError('ERR FUNCTION FLUSH only supports SYNC|ASYNC option');
}

function listFunctions(args: readonly Buffer[]): Reply {
  const unused = new Set(['WITHCODE', 'LIBRARYNAME']);
  for (let at = 0; at < args.length; at++) {
    const option = toUpperCase(args[at]);
    if (!unused.delete(option))
      throw new CommandError(`ERR Unknown argument ${args[at]?.toString() ?? ''}`);
    if (option === 'LIBRARYNAME' && ++at === args.length)
      throw new CommandError('ERR library name argument was not given');
  }
  return array([]);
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
  findCommand: (name: string) => Command | undefined,
): readonly Command[] {
  const callees = new Callees(findCommand);
  const createEvalHandler =
    (
      findScript: (arg?: Buffer, job?: JobContext) => Script | Promise<Script>,
      isReadOnly: boolean,
    ): SlotHandler =>
    async (args, keyspace, job) => {
      const keysEnd = findKeysEnd(args);
      const finding = findScript(args[0], job);
      const found = finding instanceof Promise ? await finding : finding;
      if (isReadOnly && found.declaresWrites)
        throw new CommandError('ERR Can not execute a script with write flag using *_ro command.');
      const scope = {
        keys: args.slice(2, keysEnd),
        keyspace,
        // A spread would give this object a new V8 hidden class each time, which slows every call.
        job: Object.assign({ isInScript: true }, requirePermissions(job)),
        callees,
        isReadOnly: isReadOnly || found.isReadOnly,
      };
      try {
        return toReply(await runScript(found, args.slice(keysEnd), scope), found);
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
    define.write('eval', -3, createEvalHandler(findOrCompile, false), {
      ...evalOptions,
      shortenForLeader: createEvalShortener('evalsha'),
    }),
    define.read('eval_ro', -3, createEvalHandler(findOrCompile, true), {
      ...evalOptions,
      shortenForLeader: createEvalShortener('evalsha_ro'),
    }),
    define.write('evalsha', -3, createEvalHandler(findScriptByHash, false), {
      ...options,
      rewriteForLeader: createEvalRewriter('eval'),
    }),
    define.read('evalsha_ro', -3, createEvalHandler(findScriptByHash, true), {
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
      subcommands: listSubcommands({ list: -2, flush: -2 }),
      subcommandPermissions: new Map([['list', 'user']]),
    }),
  ];
}
