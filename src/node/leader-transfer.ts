/** Serves Admin.TransferLeader at the leader of a group. */
import { noReplica } from '../../raft/index.js';
import type { GroupStatusMessage, TransferLeaderReply } from '../../proto/messages.js';
import type { LedGroup, Successors } from '../cluster/leaders/successors.js';
import { invalid, unavailableError } from '../runtime/errors.js';
import type { Group } from '../group/group.js';
import type { Clock } from '../runtime/clock.js';
import { pollUntil } from '../runtime/retry.js';
import { describeGroup } from '../router/admin/leader-calls.js';

/** A leadership transfer fails if no new leader is known within this time. */
const transferTimeoutMs = 1500;
const pollIntervalMs = 100;

/**
 * Transfers the leadership to `toReplica`, or to any ready voter if that is 0, and resolves once
 * the new leader is known. Rejects with KvError.
 */
export async function transferAndAwaitNewLeader(
  group: LedGroup & Pick<Group<unknown>, 'leaderNode' | 'transferLeadership'>,
  status: GroupStatusMessage,
  toReplica: number,
  { clock, successors }: { readonly clock: Clock; readonly successors: Successors },
): Promise<TransferLeaderReply> {
  const name = describeGroup(status.groupId);
  if (toReplica === status.replicaId) return { leaderNode: group.leaderNode ?? 0 };
  if (status.voters.length + status.learners.length === 1)
    throw invalid(`${name} has only one replica, so its leader cannot change: add a replica first`);
  const { members, incoming } = group.status().membership.membership;
  const candidates = members
    .filter(({ id }) => incoming.includes(id) && id !== status.replicaId)
    .filter(({ id }) => toReplica === 0 || id === toReplica)
    .map(({ id, node }) => ({ replica: id, node }));
  const next = await successors.choose(group, candidates, 'optional');
  if (next !== undefined) group.transferLeadership(next.replica);
  // The transfer to a new preferred leader may have begun by itself meanwhile.
  const { transferTo } = group.status();
  const isUnderWay = transferTo !== noReplica && (toReplica === 0 || transferTo === toReplica);
  if (group.isLeader && !isUnderWay) {
    const whom = toReplica === 0 ? 'no other voter' : `replica ${toReplica} is not a voter that`;
    throw unavailableError(
      `${name}: ${whom} can take over now, which requires a nearly applied log: try again later`,
      { retryAfterMs: 1000 },
    );
  }
  const polling = { intervalMs: pollIntervalMs, timeoutMs: transferTimeoutMs };
  const leaderNode = await pollUntil(clock, polling, () => !group.isLeader && group.leaderNode);
  if (leaderNode !== undefined) return { leaderNode };
  throw unavailableError(
    `${name}: the new leader did not take over in time: it may lag; try again`,
    { retryAfterMs: 1000 },
  );
}
