/** Dumps and loads the field expiries of a hash that is split into parts. */
import type { QuorateClient } from '../../client/index.js';
import { executeAsBytes } from '../../client/store/redis.js';
import { KvError } from '../../errors.js';
import { appendRowsMax, type Argv } from './collection-steps.js';

const [noExpiryReply, noFieldReply] = [-1, -2];

const listNames = (pairs: readonly Buffer[]): Buffer[] => pairs.filter((_, at) => at % 2 === 0);

/**
 * Reads the expiry of each field in a page of HSCAN, with 0 for none. A field that has vanished since
 * the scan gets an expiry in the past, so that a load does not make it permanent.
 */
export async function readFieldExpiries(
  client: QuorateClient,
  key: Uint8Array,
  pairs: readonly Buffer[],
): Promise<readonly number[]> {
  const names = listNames(pairs);
  if (names.length === 0) return [];
  try {
    const reply = await executeAsBytes(client, 'HPEXPIRETIME', [
      key,
      'FIELDS',
      names.length,
      ...names,
    ]);
    return [reply]
      .flat()
      .map((ms) => (ms === noExpiryReply ? 0 : ms === noFieldReply ? 1 : Number(ms)));
  } catch (error) {
    // No field can have an expiry while a node's release lacks the command.
    if (error instanceof KvError && error.code === 'KV_UNIMPLEMENTED') return [];
    throw error;
  }
}

/** Yields the transactions that give the fields of a part their expiries. */
export function* buildExpiryTransactions(
  key: Buffer,
  pairs: readonly Buffer[],
  expiriesMs: readonly number[],
): Generator<readonly Argv[]> {
  const commands = listNames(pairs).flatMap((name, at): Argv[] => {
    const ms = expiriesMs[at] ?? 0;
    return ms === 0 ? [] : [['HPEXPIREAT', key, String(ms), 'FIELDS', '1', name]];
  });
  for (let at = 0; at < commands.length; at += appendRowsMax)
    yield commands.slice(at, at + appendRowsMax);
}
