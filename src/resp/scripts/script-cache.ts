/**
 * The compiled scripts of this process, by their SHA-1 hash. The cluster port knows only these. On the
 * plain port, peers/script-replicator.ts finds the source of any other script of the cluster.
 */
import { LRUCache } from 'lru-cache';
import type { Awaitable } from '../../runtime/awaitable.js';
import { MiB, noBytes } from '../../runtime/bytes.js';
import { CommandError } from '../protocol/errors.js';
import { sha1hex } from './lua-library.js';
import { compileLua } from './lua.js';

export interface Script {
  /** The script's Lua source, without its shebang line. */
  readonly code: string;
  /** The script's SHA-1 hash, which identifies the script in error messages. */
  readonly hash: string;
  /** True if the script has a shebang line with the flag `no-writes`. */
  readonly isReadOnly: boolean;
  /** The script exactly as the client sent it, including any shebang line. */
  readonly source: Buffer;
  /** True if the script has a shebang line without the flag `no-writes`. */
  readonly declaresWrites: boolean;
}

export const scriptCacheBytesMax = 32 * MiB;

export const scriptCache = new LRUCache<string, Script>({
  maxSize: scriptCacheBytesMax,
  sizeCalculation: ({ code, source, hash }) => code.length + source.byteLength + hash.length,
});

/** Recognises the source that EVALSHA was rewritten to, so that it is not hashed on every call. */
const scriptsBySource = new WeakMap<Buffer, Script>();

/**
 * The hashes of the scripts that have accessed a key of another slot in database 0. They start in a
 * round at once, because each failed attempt in one slot makes the other jobs of its batch run again.
 */
export const leavingScripts = new LRUCache<string, true>({ max: 4096 });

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

/** Returns a promise only if the source must be hashed. */
export function findOrCompile(arg = noBytes): Awaitable<Script> {
  const rewritten = scriptsBySource.get(arg);
  return rewritten !== undefined && scriptCache.has(rewritten.hash)
    ? rewritten
    : compileAndCache(arg);
}

export async function compileAndCache(arg = noBytes): Promise<Script> {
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

export const normalizeHash = (hash = noBytes): string => hash.toString('latin1').toLowerCase();

export function hashSource(source = noBytes): string {
  return scriptsBySource.get(source)?.hash ?? sha1hex(source.toString('latin1'));
}

export function clearScriptCache(): void {
  scriptCache.clear();
  leavingScripts.clear();
}
