/** The commands that set and read the expiry of keys, such as EXPIRE, PERSIST and TTL. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { upper } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { momentIn, type TimeForm } from '../support/expiry-time.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

/**
 * For each option of EXPIRE, decides whether the new expiry time applies. `old` is 0 if the key has
 * no expiry.
 */
const conditions: Readonly<Record<string, (moment: number, old: number) => boolean>> = {
  NX: (_, old) => old === 0,
  XX: (_, old) => old !== 0,
  GT: (moment, old) => old !== 0 && moment > old,
  LT: (moment, old) => old === 0 || moment < old,
};

function conditionsIn(words: readonly Buffer[]): readonly string[] {
  const names = words.map(upper);
  const at = names.findIndex((name) => !Object.hasOwn(conditions, name));
  if (at >= 0)
    throw new CommandError(`ERR Unsupported option ${words[at]?.toString('latin1') ?? ''}`);
  const has = (name: string): boolean => names.includes(name);
  if (has('NX') && (has('XX') || has('GT') || has('LT')))
    throw new CommandError('ERR NX and XX, GT or LT options at the same time are not compatible');
  if (has('GT') && has('LT'))
    throw new CommandError('ERR GT and LT options at the same time are not compatible');
  return names;
}

const createExpireHandler =
  (command: string, form: TimeForm): SlotHandler =>
  ([key = none, time, ...options], keys) => {
    const names = conditionsIn(options);
    const moment = momentIn(time, { form, nowMs: keys.nowMs, command });
    if (keys.get(key) === undefined) return integer(0);
    const old = keys.expiryOf(key);
    if (!names.every((name) => conditions[name]?.(moment, old))) return integer(0);
    keys.setExpiry(key, moment);
    return integer(1);
  };

function persist([key = none]: readonly Buffer[], keys: Keyspace): Reply {
  if (keys.expiryOf(key) === 0) return integer(0);
  keys.setExpiry(key, 0);
  return integer(1);
}

/**
 * Creates the handler of TTL or a related command, which replies -1 for a key without expiry and -2
 * for a missing key.
 */
const createTtlHandler =
  (unitMs: number, from: (keys: Keyspace) => number): SlotHandler =>
  ([key = none], keys) => {
    if (keys.get(key) === undefined) return integer(-2);
    const moment = keys.expiryOf(key);
    return integer(moment === 0 ? -1 : Math.round((moment - from(keys)) / unitMs));
  };

export const expiryCommands: readonly SlotCommand[] = [
  define.write('expire', -3, createExpireHandler('expire', 'EX'), { needsDiskSpace: false }),
  define.write('pexpire', -3, createExpireHandler('pexpire', 'PX'), { needsDiskSpace: false }),
  define.write('expireat', -3, createExpireHandler('expireat', 'EXAT'), { needsDiskSpace: false }),
  define.write('pexpireat', -3, createExpireHandler('pexpireat', 'PXAT'), {
    needsDiskSpace: false,
  }),
  define.write('persist', 2, persist, { needsDiskSpace: false }),
  define.read(
    'ttl',
    2,
    createTtlHandler(1000, (keys) => keys.nowMs),
  ),
  define.read(
    'pttl',
    2,
    createTtlHandler(1, (keys) => keys.nowMs),
  ),
  define.read(
    'expiretime',
    2,
    createTtlHandler(1000, () => 0),
  ),
  define.read(
    'pexpiretime',
    2,
    createTtlHandler(1, () => 0),
  ),
];
