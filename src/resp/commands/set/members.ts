/** Helpers that the set commands share. */
import { noBytes } from '../../../runtime/bytes.js';
import { newCollection } from '../../../shard/values/collections.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { bulk, type AggregateReply, type Reply } from '../../protocol/reply.js';

/**
 * Returns the set at a key, or an empty set if the key is missing. The key is not created, so
 * callers may only read or delete members.
 */
export function findSetOrEmpty(keyspace: TransactionKeyspace, key = noBytes): SetValue {
  return keyspace.find(key, 'set') ?? newCollection('set', keyspace.work);
}

export async function setReply(work: WorkMeter, members: readonly Buffer[]): Promise<Reply> {
  return { kind: 'set', items: await work.map(members, bulk, cheapStepUnits) };
}

/** Works like `setReply` for one page of members. */
export function toSetReply(page: readonly Buffer[]): AggregateReply {
  return { kind: 'set', items: page.map(bulk) };
}
