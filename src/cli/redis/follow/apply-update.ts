/** Applies a KeyUpdate to Quorate's copy of a large value, and notices if that may have gone wrong. */
import {
  appendArgsMax,
  appendBytesMax,
  buildAddCommands,
  deriveTemporaryKey,
  sumByteLengths,
  temporaryKeyTtlMs,
} from '../../kv/collection-steps.js';
import { readGroupRows } from '../../kv/stream-pages.js';
import { KeyRejected, type RedisArgv } from '../connection.js';
import { listNames } from '../elements.js';
import type { RedisStore } from '../store.js';
import type { KeyUpdate } from './key-update.js';

/** One key on both servers. `stored` is its name in Quorate, which includes its database. */
export interface KeyPair {
  readonly source: RedisStore;
  readonly key: Buffer;
  readonly target: RedisStore;
  readonly stored: Buffer;
}

const fieldsPerStep = 250;

/**
 * Resolves to false if the copy may now differ from the source, and must be replaced (rule D462). That
 * is so if Quorate refused a command, if the copy had expired, or if a transaction ran twice because its
 * reply was lost. To notice the last case, each transaction increments a temporary counter.
 */
export async function applyUpdate(update: KeyUpdate, pair: KeyPair): Promise<boolean> {
  const { target, stored } = pair;
  const counter = deriveTemporaryKey(stored);
  let stepCount = 0;
  try {
    for await (const commands of listSteps(update, pair)) {
      const [exists, count] = await target.connection.executeTransaction([
        ['EXISTS', stored],
        ['INCR', counter],
        ['PEXPIRE', counter, temporaryKeyTtlMs],
        ...commands,
      ]);
      if (exists !== 1 || count !== ++stepCount) return false;
    }
    return true;
  } catch (error) {
    if (error instanceof KeyRejected) return false;
    throw error;
  } finally {
    await target.delete(counter);
  }
}

/** Yields the commands of an update, in groups that each fit one transaction. */
async function* listSteps(update: KeyUpdate, pair: KeyPair): AsyncGenerator<readonly RedisArgv[]> {
  const { source, key, stored } = pair;
  const fields = Array.from(update.fields, (name) => Buffer.from(name, 'latin1'));
  for (let from = 0; from < fields.length; from += fieldsPerStep) {
    const names = fields.slice(from, from + fieldsPerStep);
    const present = await source.readFields(key, names);
    const presentNames = new Set(listNames(present));
    const absent = names.filter((name) => !presentNames.has(name));
    yield [
      ...(present.length > 0 ? buildAddCommands(stored, 'hash', present) : []),
      ...(absent.length > 0 ? [['HDEL', stored, ...absent] as const] : []),
    ];
  }
  let [step, argCount, bytes]: [RedisArgv[], number, number] = [[], 0, 0];
  for (const { words, args } of update.commands) {
    if (argCount >= appendArgsMax || bytes >= appendBytesMax) {
      yield step;
      [step, argCount, bytes] = [[], 0, 0];
    }
    step.push([...words, stored, ...args]);
    argCount += words.length + 1 + args.length;
    bytes += stored.length + sumByteLengths(args);
  }
  // Some versions of Redis do not replicate how many entries a group has read, or that it has new consumers.
  if (update.type === 'stream')
    step = step.concat(
      buildAddCommands(stored, 'stream', await readGroupRows(source.server.execute, key)),
    );
  // A hash that lost all its fields in the source has lost its expiry too, and Redis before 7.0
  // replicates relative times. So the expiry is read from the source, and never replayed.
  if (update.hasNewExpiry || update.type === 'hash') {
    const expiresAtMs = await source.readExpiry(key, update.type);
    step.push(expiresAtMs === 0 ? ['PERSIST', stored] : ['PEXPIREAT', stored, expiresAtMs]);
  }
  if (step.length > 0) yield step;
}
