/** Helpers that turn members with scores into a reply or into a new sorted set. */
import { newCollection } from '../../../shard/values/collections.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { compareScoredMembers, type ScoredMember } from '../../../shard/values/score-order.js';
import { cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { bulk, double, integer, type Reply } from '../../protocol/reply.js';
import { arrayReply } from './array-replies.js';
import { storeResult } from './key-changes.js';

export async function scoredMembersReply(
  work: WorkMeter,
  members: readonly ScoredMember[],
  withScores: boolean,
): Promise<Reply> {
  if (!withScores) return arrayReply(work, members, ({ member }) => bulk(member));
  return { kind: 'pairs', entries: await work.map(members, toMemberScorePair, cheapStepUnits) };
}

export function toMemberScorePair({ member, score }: ScoredMember): readonly [Reply, Reply] {
  return [bulk(member), double(score)];
}

/**
 * Replaces the key's value with a sorted set of these members, and replies with their number. An
 * empty result deletes the key.
 */
export async function storeSortedSet(
  keyspace: TransactionKeyspace,
  key: Buffer,
  members: readonly ScoredMember[],
  event: KeyspaceEvent,
): Promise<Reply> {
  keyspace.announceElements(members.length);
  const set = newCollection('zset', keyspace.work);
  // The members are inserted in sorted order, so that each insertion is an append.
  for (const { member, score } of await keyspace.work.sort(members, compareScoredMembers))
    await set.set(member, score);
  storeResult(keyspace, key, set.size > 0 ? set : undefined, event);
  return integer(set.size);
}
