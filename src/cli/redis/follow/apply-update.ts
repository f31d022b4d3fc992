/** Applies a KeyUpdate to Quorate's copy of a large value, and detects when the copy may have diverged. */
import type { Element } from '../../../rdb/format.js';
import { splitIntoChunks } from '../../../runtime/collections.js';
import {
  appendArgsMax,
  appendBytesMax,
  buildAddCommands,
  createTemporaryKey,
  groupIntoBatches,
  sumByteLengths,
  temporaryKeyTtlMs,
} from '../../kv/collection-steps.js';
import { readGroupRows } from '../../kv/stream-pages.js';
import { KeyRejected, type RedisArgv } from '../connection.js';
import { listNames } from '../../kv/element-reader.js';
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
 * Applies an update, and resolves to false if the key must be copied again in full. That
 * is necessary if Quorate refused a command, if its copy had expired, or if a transaction ran twice
 * because its reply was lost. To detect the last case, each transaction increments a temporary
 * counter.
 */
export async function applyUpdate(update: KeyUpdate, pair: KeyPair): Promise<boolean> {
  const { target, stored } = pair;
  const counter = createTemporaryKey(stored);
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
    await target.delete(counter).catch((error: unknown) => {
      // Quorate refuses to delete a counter only if it has also refused to create it.
      if (!(error instanceof KeyRejected)) throw error;
    });
  }
}

/** Yields the commands of an update, in groups that each fit one transaction. */
async function* listSteps(update: KeyUpdate, pair: KeyPair): AsyncGenerator<readonly RedisArgv[]> {
  const { source, key, stored } = pair;
  const fields = Array.from(update.fields, (name) => Buffer.from(name, 'latin1'));
  for (const names of splitIntoChunks(fields, fieldsPerStep)) {
    const present = await source.readFields(key, names);
    const presentNames = new Set(listNames(present));
    const absent = names.filter((name) => !presentNames.has(name));
    for await (const batch of groupIntoBatches('hash', present))
      yield buildAddCommands(stored, 'hash', batch);
    if (absent.length > 0) yield [['HDEL', stored, ...absent]];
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
  // The expiry is read from the source instead of being replayed, because Redis before 7.0 replicates
  // relative TTLs. For a hash it is always read: deleting the last field also removes the key's TTL.
  if (update.hasNewExpiry || update.type === 'hash') {
    const expiresAtMs = await source.readExpiry(key, update.type);
    step.push(expiresAtMs === 0 ? ['PERSIST', stored] : ['PEXPIREAT', stored, expiresAtMs]);
  }
  if (step.length > 0) yield step;
  const rows = update.type === 'stream' ? await listUnreplicatedRows(pair) : [];
  for await (const batch of groupIntoBatches('stream', rows))
    yield buildAddCommands(stored, 'stream', pair.target.adaptBatch('stream', batch));
}

/**
 * Reads a stream's GROUP and CONSUMER rows from the source, because some versions of Redis replicate
 * neither a group's read counter nor its new consumers. A group is skipped until its last delivered id
 * is the same on both servers. Otherwise that id could pass entries that are not yet pending in
 * Quorate, and a replayed command with ACKED would delete them as acknowledged.
 */
async function listUnreplicatedRows({ source, key, target, stored }: KeyPair): Promise<Element[]> {
  const rows = await readGroupRows(source.server, key);
  const targetRows = rows.length > 0 ? await readGroupRows(target.server, stored) : [];
  const formatGroupPosition = (row: Element): string =>
    row
      .slice(0, 3)
      .map((word) => word.toString('hex'))
      .join();
  const positions = new Set(targetRows.map(formatGroupPosition));
  let isGroupCaughtUp = false;
  return rows.filter((row) => {
    if (String(row[0]) === 'GROUP') isGroupCaughtUp = positions.has(formatGroupPosition(row));
    return isGroupCaughtUp;
  });
}
