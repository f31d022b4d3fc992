/** The commands that set and read the expiry of keys, such as EXPIRE, PERSIST and TTL. */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SlotCommand, SlotHandler } from '../../definition/command.js';
import { toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { expireConditions, parseExpiryTime, type ExpiryFormat } from '../support/expiry-time.js';
import { changeExpiry } from '../support/key-changes.js';

const define = createCommandBuilder('generic');

function parseConditions(args: readonly Buffer[]): readonly string[] {
  const conditionNames = args.map(toUpperCase);
  const index = conditionNames.findIndex((name) => !Object.hasOwn(expireConditions, name));
  if (index >= 0)
    throw new CommandError(`ERR Unsupported option ${args[index]?.toString('latin1') ?? ''}`);
  const has = (name: string): boolean => conditionNames.includes(name);
  if (has('NX') && (has('XX') || has('GT') || has('LT')))
    throw new CommandError('ERR NX and XX, GT or LT options at the same time are not compatible');
  if (has('GT') && has('LT'))
    throw new CommandError('ERR GT and LT options at the same time are not compatible');
  return conditionNames;
}

const createExpireHandler =
  (command: string, form: ExpiryFormat): SlotHandler =>
  ([key = noBytes, time, ...options], keyspace) => {
    const conditionNames = parseConditions(options);
    const expiresAtMs = parseExpiryTime(time, { form, nowMs: keyspace.nowMs, command });
    if (keyspace.get(key) === undefined) return integer(0);
    const old = keyspace.getExpiry(key);
    if (!conditionNames.every((name) => expireConditions[name]?.(expiresAtMs, old)))
      return integer(0);
    changeExpiry(keyspace, key, expiresAtMs);
    return integer(1);
  };

function persist([key = noBytes]: readonly Buffer[], keyspace: TransactionKeyspace): Reply {
  if (keyspace.getExpiry(key) === 0) return integer(0);
  changeExpiry(keyspace, key, 0);
  return integer(1);
}

/**
 * Creates the handler of TTL or a related command, which replies -1 for a key without expiry and -2
 * for a missing key.
 */
const createTtlHandler =
  (unitMs: number, getOriginMs: (keyspace: TransactionKeyspace) => number): SlotHandler =>
  ([key = noBytes], keyspace) => {
    if (keyspace.get(key) === undefined) return integer(-2);
    const expiresAtMs = keyspace.getExpiry(key);
    if (expiresAtMs === 0) return integer(-1);
    // The result is clamped to 0, because a key may have expired by the round's clock but not yet by
    // its own shard's.
    return integer(Math.round(Math.max(0, expiresAtMs - getOriginMs(keyspace)) / unitMs));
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
    createTtlHandler(1000, (keyspace) => keyspace.nowMs),
  ),
  define.read(
    'pttl',
    2,
    createTtlHandler(1, (keyspace) => keyspace.nowMs),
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
