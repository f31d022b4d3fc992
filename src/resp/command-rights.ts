/** The rights that a command needs. */
import type { Access } from '../auth/access.js';
import { toKvError } from '../wire/status.js';
import { keysOf, type Command } from './command.js';
import { errorReply } from './errors.js';
import type { Login } from './login.js';

/**
 * `open`: none, also before AUTH. `user`: every known user may send it. `readAll`, `writeAll`: for all keys, as it names
 * none. `store`: writes the first of its keys, and reads the others.
 */
export type CommandRight =
  'open' | 'user' | 'operate' | 'readAll' | 'writeAll' | 'read' | 'write' | 'readWrite' | 'store';

const names = (text: string): readonly string[] => text.split(/\s+/);

/** Commands that do not work on the values of their keys. */
const rights: ReadonlyMap<string, CommandRight> = new Map<string, CommandRight>([
  ...names('auth hello quit reset').map((name) => [name, 'open'] as const),
  ...names(
    `acl ping echo client info time select multi exec discard unwatch cluster readonly readwrite asking command script
    unsubscribe punsubscribe sunsubscribe`,
  ).map((name) => [name, 'user'] as const),
  ...names('keys scan dbsize randomkey subscribe psubscribe ssubscribe pubsub').map(
    (name) => [name, 'readAll'] as const,
  ),
  ...names('flushall flushdb publish spublish').map((name) => [name, 'writeAll'] as const),
]);

const storing: ReadonlySet<string> = new Set(
  names(
    'bitop pfmerge sinterstore sunionstore sdiffstore zinterstore zunionstore zdiffstore zrangestore geosearchstore',
  ),
);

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
  if (storing.has(name)) return 'store';
  return silent.has(name) ? 'write' : 'readWrite';
}

/** Subcommands that need more than their command. */
const subcommands: ReadonlyMap<string, CommandRight> = new Map<string, CommandRight>([
  ['cluster getkeysinslot', 'readAll'],
  ['cluster countkeysinslot', 'readAll'],
  // It ends the wait of another client.
  ['client unblock', 'operate'],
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
    default:
  }
  const reads = right !== 'write' || hasTellingOption(command, words);
  for (const [at, key] of keysOf(command, words).entries()) {
    const isSource = right === 'read' || (right === 'store' && at > 0);
    if (!isSource) access.needKey('write', key);
    if (isSource || (reads && right !== 'store')) access.needKey('read', key);
  }
}

const allKeys = new Uint8Array();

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
