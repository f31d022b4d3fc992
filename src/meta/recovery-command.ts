/**
 * Applies a forced recovery (D07) to the topology. The Raft group has its new members already, and the
 * record follows it. The usual repair then adds the missing replicas with new ids. A lost node that returns
 * finds that it is no longer a member, and deletes its data.
 *
 * Open migrations of a recovered shard stay open:
 * - The source's log decides about each slot, as far as the survivor has it, and its leader continues from
 *   there.
 * - Slots with a recorded handover stay at the target, whatever the source has lost: the higher epoch
 *   counts (D31).
 * - A recovered target may have lost copied data. Then the source cannot hand over, and the migration fails
 *   or an operator cancels it.
 *
 * A recovered metadata group may have forgotten that slots moved. It then names the old owner, which
 * redirects requests to the new one.
 */
import { groupId, nodeId, replicaId } from '../../raft/index.js';
import type { CommandOf } from './commands.js';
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
import { endShardReplacement } from './operations.js';
import { pinsMax } from './pins.js';
import {
  getGroupGeneration,
  listPossibleMembers,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from './topology.js';

/**
 * Distance to skip in versions and ids after a recovery of the metadata group. The lost majority may have
 * issued some that the survivor does not know, and none may be used twice (D01). It cannot have issued this
 * many.
 */
const recoveryIdGap = 1_000_000;
/** Distance to skip in pin ids, of which there are few: as many pins as can exist at a time. */
const recoveryPinIdGap = pinsMax;

/** Records the members and generation of a recovered group. `written` is the command's version (D16). */
export function applyRecoverGroup(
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
  // Nodes that only the lost majority of the metadata group knew are no longer members.
  const replicas = members
    .filter(({ node }) => !isRejection(requireNode(topology, node)))
    .map(({ replica, node }) => ({ replica: replicaId(replica), node: nodeId(node) }));
  if (group === 0) {
    const { next, ...recovered } = recoverMetadata(topology, replicas, generation);
    // Programs before version 3 do not know pins, so they left this id unchanged.
    const pin = encodedVersion < 3 ? next.pin : next.pin + recoveryPinIdGap;
    return changed({ ...recovered, next: { ...next, pin } });
  }
  const shard = requireShard(topology, group);
  if (isRejection(shard)) return shard;
  const { next } = topology;
  const issued = Math.max(next.replica, ...replicas.map(({ replica }) => replica + 1));
  const known = { ...topology, next: { ...next, replica: issued } };
  const present = new Set(listPossibleMembers(topology, shard).map(({ replica }) => replica));
  // The members are those in the record, so a running replacement continues.
  if (
    present.size === members.length &&
    members.every((each) => present.has(replicaId(each.replica)))
  )
    return changed(withShard(known, withGeneration(shard, generation)));
  const ended = endShardReplacement(known, shard.id, {
    state: 'failed',
    progress: `shard ${group} was recovered by force`,
  });
  // While a replica was being replaced, there is one more than wanted. The last in the list is dropped.
  const keptReplicas = replicas.slice(0, shard.replication);
  return changed(
    withShard(ended, { ...withGeneration(shard, generation), replicas: keptReplicas }),
  );
}

/** Sets the generation of a shard. 0 is left out, so that equal records have equal bytes. */
function withGeneration({ generation: _, ...shard }: ShardRecord, generation: number): ShardRecord {
  return generation === 0 ? shard : { ...shard, generation };
}

function recoverMetadata(
  topology: Topology,
  metadata: readonly ReplicaRecord[],
  generation: number,
): Topology {
  const { node, replica, shard, operation, migration, pin } = topology.next;
  // Two recoveries that do not know of each other issue ids from different ranges.
  const gap = recoveryIdGap + (generation % recoveryIdGap);
  return {
    ...topology,
    // The later of two recoveries has the higher generation, and so the newer topology.
    version: Math.max(topology.version + recoveryIdGap, generation),
    metadata,
    generation,
    // Only the lost nodes may have known a change of members, so the leader of each shard reports them
    // again.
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
