/** Members of sorted sets with their scores: in replies, and stored as a new set. */
import { compareScored, type ScoredMember } from '../../../shard/values/score-order.js';
import { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { array, bulk, double, integer, type Reply } from '../../protocol/reply.js';

export function membersReply(members: readonly ScoredMember[], withScores: boolean): Reply {
  if (!withScores) return array(members.map(({ member }) => bulk(member)));
  return { kind: 'pairs', entries: members.map(pairOf) };
}

export function pairOf({ member, score }: ScoredMember): readonly [Reply, Reply] {
  return [bulk(member), double(score)];
}

/** Replaces whatever the key held by a sorted set of these members. Returns their number. */
export async function store(
  keys: Keyspace,
  key: Buffer,
  members: readonly ScoredMember[],
): Promise<Reply> {
  const set = new SortedSetValue();
  // In their order each one goes to the end.
  for (const { member, score } of members.toSorted(compareScored)) await set.set(member, score);
  if (set.size > 0) keys.set(key, set);
  else keys.delete(key);
  return integer(set.size);
}
