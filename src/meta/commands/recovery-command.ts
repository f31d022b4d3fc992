/**
 * Records a forced recovery from quorum loss in the topology. The Raft group already has its
 * new membership, and this command updates the record to match. Normal repair then adds the missing
 * replicas under new ids. A lost node that returns learns that it is no longer a member, and
 * deletes its data.
 *
 * Open migrations of a recovered shard stay open:
 * - The source's surviving log decides the state of each slot, and its leader continues from there.
 * - Slots with a recorded handover stay at the target even if the source has lost that entry,
 *   because the higher epoch wins.
 * - A recovered target may have lost copied data. The source then cannot hand over, and the
 *   migration fails or an operator cancels it.
 *
 * A recovered metadata group may have lost the record of a slot move. Its map then names the old
 * owner, which redirects requests to the new one.
 */
import { groupId, nodeId, replicaId } from '../../../raft/index.js';
import type { CommandOf } from './schema.js';
import { markStandbyRecovered } from './standby-commands.js';
import {
  changed,
  isRejection,
  requireNode,
  requireShard,
  rejected,
  unchanged,
  withShard,
} from './effect.js';
import type { CommandEffect } from './effect.js';
import { withReaders } from '../topology/readers.js';
import { endShardReplacement } from './operations.js';
import { pinsMax } from '../topology/pins.js';
import {
  getGroupGeneration,
  listPossibleMembers,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../topology/topology.js';

/**
 * How far versions and ids jump ahead after a forced recovery of the metadata group. The lost
 * majority may have allocated ids that the survivor never saw, and no id may be reused. The
 * gap is far larger than the number of such ids.
 */
const recoveryIdGap = 1_000_000;
/**
 * How far pin ids jump ahead after a forced recovery of the metadata group. Their range is small,
 * so the gap is only the maximum number of pins.
 */
const recoveryPinIdGap = pinsMax;

/**
 * Records the members and generation of a recovered group. `encodedVersion` is the command's format
 * version.
 */
export function applyRecoverGroup(
  topology: Topology,
  command: CommandOf<'recoverGroup'>,
  encodedVersion: number,
): CommandEffect {
  return markStandbyRecovered(recordRecovery(topology, command, encodedVersion), command.group);
}

function recordRecovery(
  topology: Topology,
  command: CommandOf<'recoverGroup'>,
  encodedVersion: number,
): CommandEffect {
  const { group, generation, members } = command;
  if (generation <= getGroupGeneration(topology, groupId(group))) return unchanged();
  if (!Number.isSafeInteger(generation))
    return rejected('badGeneration', `a generation is an integer, got ${generation}`);
  const [leading] = members.map(({ node }) => requireNode(topology, node));
  if (leading !== undefined && isRejection(leading)) return leading;
  // Drop members on nodes that this topology does not know: only the lost majority of the metadata
  // group had recorded them.
  const replicas = members
    .filter(({ node }) => !isRejection(requireNode(topology, node)))
    .map(({ replica, node }) => ({ replica: replicaId(replica), node: nodeId(node) }));
  if (group === 0) {
    const { next, ...recovered } = recoverMetadata(topology, replicas, generation);
    // Binaries before command version 3 had no pins and did not skip pin ids. Replaying their
    // entries must give the same result.
    const pin = encodedVersion < 3 ? next.pin : next.pin + recoveryPinIdGap;
    return changed({ ...recovered, next: { ...next, pin } });
  }
  const recorded = requireShard(topology, group);
  if (isRejection(recorded)) return recorded;
  // A reader that the group no longer lists may hold entries that the recovery has given up. It
  // gets a new, empty replica from `assignReaders`.
  const readers = (recorded.readers ?? []).filter(({ replica }) =>
    command.readers?.includes(replica),
  );
  const shard = withReaders(recorded, readers);
  const { next } = topology;
  const issued = Math.max(next.replica, ...replicas.map(({ replica }) => replica + 1));
  const known = { ...topology, next: { ...next, replica: issued } };
  const present = new Set(listPossibleMembers(topology, shard).map(({ replica }) => replica));
  // If the recovered members match the topology, only the generation changes and a running
  // replacement continues.
  if (
    present.size === members.length &&
    members.every((each) => present.has(replicaId(each.replica)))
  )
    return changed(withShard(known, withGeneration(shard, generation)));
  const ended = endShardReplacement(known, shard.id, {
    state: 'failed',
    progress: `shard ${group} was recovered by force`,
  });
  // A group that was in the middle of a replacement has one member too many, so drop the last in
  // the list.
  const keptReplicas = replicas.slice(0, shard.replication);
  return changed(
    withShard(ended, { ...withGeneration(shard, generation), replicas: keptReplicas }),
  );
}

/**
 * Sets a shard's generation. Generation 0 is omitted, so that equal records serialize to identical
 * bytes.
 */
function withGeneration({ generation: _, ...shard }: ShardRecord, generation: number): ShardRecord {
  return generation === 0 ? shard : { ...shard, generation };
}

function recoverMetadata(
  topology: Topology,
  metadata: readonly ReplicaRecord[],
  generation: number,
): Topology {
  const { node, replica, shard, operation, migration, pin } = topology.next;
  // The gap depends on the generation, so that two independent recoveries allocate ids from
  // different ranges.
  const gap = recoveryIdGap + (generation % recoveryIdGap);
  return {
    ...topology,
    // The later of two independent recoveries has the higher generation, so its topology gets the
    // higher version.
    version: Math.max(topology.version + recoveryIdGap, generation),
    metadata,
    generation,
    // The lost nodes may have recorded membership changes that the survivor lacks. Lower each
    // shard's recorded generation (its recovery counter), because a leader that sees an outdated
    // generation reports its members again.
    shards: topology.shards.map((each) => withGeneration(each, (each.generation ?? 0) - 1)),
    next: {
      node: node + gap,
      replica: replica + gap,
      shard: shard + gap,
      operation: operation + gap,
      migration: migration + gap,
      pin,
    },
  };
}
