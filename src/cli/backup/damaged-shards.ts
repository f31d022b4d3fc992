/** Asks the cluster, after a backup's copy, which shards it has copied with their damage. */
import type { ClusterOverview } from '../../overview/overview.js';
import { findVerificationStatus, listShardsBeyondRepair } from '../../overview/verification.js';
import type { Clock } from '../../runtime/clock.js';
import { messageOf } from '../../runtime/errors.js';
import { pollUntil } from '../../runtime/retry.js';

/** The time limit outlasts an election in the metadata group. */
const polling = { intervalMs: 500, timeoutMs: 15_000 };

/**
 * Lists the shards without an intact replica. Resolves to undefined if the metadata leader, which alone
 * knows them, does not answer. It never rejects, because a backup of a failing cluster is worth keeping.
 */
export async function listDamagedShards(
  fetchOverview: () => Promise<ClusterOverview>,
  clock: Pick<Clock, 'after' | 'monotonicMs'>,
  warn: (message: string) => void,
): Promise<readonly number[] | undefined> {
  let obstacle = '';
  const shards = await pollUntil(clock, polling, async () => {
    try {
      const overview = await fetchOverview();
      if (findVerificationStatus(overview) !== undefined)
        return listShardsBeyondRepair(overview).map(({ groupId }) => groupId);
      obstacle = 'no metadata leader answers';
    } catch (error) {
      obstacle = messageOf(error);
    }
    return undefined;
  });
  if (shards === undefined)
    warn(
      `warning: cannot tell whether a shard is damaged, so this backup counts as damaged: ${obstacle}`,
    );
  return shards;
}
