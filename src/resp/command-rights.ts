/** The rights that a command needs. */
import type { Access } from '../auth/access.js';
import { toKvError } from '../wire/status.js';
import { CommandError, keysOf, type Command } from './command.js';
import { literalPrefix } from './commands/glob.js';
import { scanOptions } from './commands/scan-options.js';
import { errorReply } from './errors.js';
import type { Login } from './login.js';

/**
 * `open`: none, also before AUTH. `user`: every known user may send it. `readAll`, `writeAll`: for all keys, as it names
 * none. `list`: to read all keys or channels that it can find. `publish`: to write its channel, as if that were a key.
 * `store`: writes the first of its keys, and reads the others.
 * `copy`: reads the first, and writes the others. `move`: as `copy`, and also writes the first.
 */
export type CommandRight =
  | 'open'
  | 'user'
  | 'operate'
  | 'readAll'
  | 'writeAll'
  | 'read'
  | 'write'
  | 'readWrite'
  | 'store'
  | 'copy'
  | 'move'
  | 'list'
  | 'publish';

const names = (text: string): readonly string[] => text.split(/\s+/);

/** Commands that do not simply read or write each of their keys. */
const rights: ReadonlyMap<string, CommandRight> = new Map<string, CommandRight>([
  ...names('auth hello quit reset').map((name) => [name, 'open'] as const),
  ...names(
    `acl ping echo client info time select multi exec discard unwatch cluster readonly readwrite asking command script
    unsubscribe punsubscribe sunsubscribe`,
  ).map((name) => [name, 'user'] as const),
  ...names('dbsize randomkey').map((name) => [name, 'readAll'] as const),
  ...names('flushall flushdb').map((name) => [name, 'writeAll'] as const),
  ...names('keys scan subscribe psubscribe ssubscribe pubsub').map(
    (name) => [name, 'list'] as const,
  ),
  ...names('publish spublish').map((name) => [name, 'publish'] as const),
  ...names(
    'bitop pfmerge sinterstore sunionstore sdiffstore zinterstore zunionstore zdiffstore zrangestore geosearchstore',
  ).map((name) => [name, 'store'] as const),
  ...names('copy sort georadius georadiusbymember').map((name) => [name, 'copy'] as const),
  ...names('rename smove lmove blmove rpoplpush brpoplpush').map((name) => [name, 'move'] as const),
]);

/** Writes whose replies tell no value. From the given word on, there may be an option that changes this. */
const silent: ReadonlyMap<string, number> = new Map([
  ['set', 3],
  ['zadd', 2],
  ...names('setex psetex mset del unlink hset hmset hdel sadd srem lpush rpush').map(
    (name) => [name, Infinity] as const,
  ),
]);
const telling: ReadonlySet<string> = new Set(names('GET NX XX GT LT CH INCR'));

/** The right that a command needs without options. */
export function rightOf(command: Command): CommandRight {
  const { name, flags } = command;
  const known = rights.get(name);
  if (known !== undefined) return known;
  if (!('act' in command)) return 'operate';
  if (!flags.includes('write')) return 'read';
  return silent.has(name) ? 'write' : 'readWrite';
}

/** Subcommands that need more than their command. */
const subcommands: ReadonlyMap<string, CommandRight> = new Map<string, CommandRight>([
  ['cluster getkeysinslot', 'readAll'],
  ['cluster countkeysinslot', 'readAll'],
  // It ends the wait of another client.
  ['client unblock', 'operate'],
  // It removes the scripts of all users.
  ['script flush', 'writeAll'],
]);

function rightWith(command: Command, word: Buffer | undefined): CommandRight {
  const right = rightOf(command);
  if (right !== 'user' || word === undefined) return right;
  return subcommands.get(`${command.name} ${word.toString('latin1').toLowerCase()}`) ?? right;
}

/** Throws KvError if the user has no right to the command. */
export function checkCommand(access: Access, command: Command, words: readonly Buffer[]): void {
  const right = rightWith(command, words[1]);
  switch (right) {
    case 'open':
    case 'user':
      return;
    case 'operate':
      access.need('operate');
      return;
    case 'readAll':
    case 'writeAll':
      access.needKey(right === 'readAll' ? 'read' : 'write', allKeys);
      return;
    case 'list':
      for (const prefix of listPrefixes(command, words.slice(1))) access.needKey('read', prefix);
      return;
    case 'publish':
      access.needKey('write', words[1] ?? allKeys);
      return;
    default:
  }
  const uses = keyUses[right === 'write' && hasTellingOption(command, words) ? 'readWrite' : right];
  for (const [at, key] of keysOf(command, words).entries())
    for (const use of at === 0 ? uses.first : uses.others) access.needKey(use, key);
}

const allKeys = new Uint8Array();

/** What a command does with the first of its keys, and with the others. */
const keyUses = {
  read: { first: ['read'], others: ['read'] },
  write: { first: ['write'], others: ['write'] },
  readWrite: { first: ['write', 'read'], others: ['write', 'read'] },
  store: { first: ['write'], others: ['read'] },
  copy: { first: ['read'], others: ['write'] },
  move: { first: ['write', 'read'], others: ['write'] },
} as const;

/** Every key or channel that the command can find begins with one of the returned prefixes. `words` are without its name. */
function listPrefixes({ name }: Command, words: readonly Buffer[]): readonly Uint8Array[] {
  if (name === 'subscribe' || name === 'ssubscribe') return words;
  if (name === 'keys' || name === 'psubscribe') return words.map(literalPrefix);
  const [first, ...rest] = words;
  if (name === 'scan') return listScanPrefixes(rest);
  const action = first?.toString('latin1').toLowerCase() ?? '';
  if (action.endsWith('numsub')) return rest;
  return action.endsWith('channels') && rest.length > 0 ? rest.map(literalPrefix) : [allKeys];
}

function listScanPrefixes(options: readonly Buffer[]): readonly Uint8Array[] {
  try {
    return [scanOptions(options, true).glob.prefix];
  } catch (problem) {
    // SCAN will reply with the same error, and find nothing.
    if (problem instanceof CommandError) return [];
    throw problem;
  }
}

function hasTellingOption({ name }: Command, words: readonly Buffer[]): boolean {
  const options = words.slice(silent.get(name));
  return options.some(
    (word) => word.length < 5 && telling.has(word.toString('latin1').toUpperCase()),
  );
}

/** The error for a client without the right to the command; undefined: it has the right. */
export function refusalOf(
  command: Command,
  words: readonly Buffer[],
  { login }: { readonly login: Login },
): string | undefined {
  if (!login.isNeeded || rightOf(command) === 'open') return undefined;
  try {
    const access = login.access();
    if (access !== undefined) checkCommand(access, command, words);
    return undefined;
  } catch (problem) {
    const reply = errorReply(toKvError(problem), true);
    return reply.kind === 'error' ? reply.text : undefined;
  }
}
