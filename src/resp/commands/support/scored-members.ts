/** Helpers that turn members with scores into a reply or into a new sorted set. */
import { compareScoredMembers, type ScoredMember } from '../../../shard/values/score-order.js';
import { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { array, bulk, double, integer, type Reply } from '../../protocol/reply.js';
import { storeResult } from './key-changes.js';

export function scoredMembersReply(members: readonly ScoredMember[], withScores: boolean): Reply {
  if (!withScores) return array(members.map(({ member }) => bulk(member)));
  return { kind: 'pairs', entries: members.map(toMemberScorePair) };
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
  const set = new SortedSetValue();
  // The members are inserted in sorted order, so that each insertion is an append.
  for (const { member, score } of members.toSorted(compareScoredMembers))
    await set.set(member, score);
  storeResult(keyspace, key, set.size > 0 ? set : undefined, event);
  return integer(set.size);
}
