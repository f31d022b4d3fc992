/**
 * A script that gives nodes bad blocks during the faults of a run, and waits until they have renewed their
 * state without an operator. The run's usual checks require that no reply is wrong, no acknowledged write
 * or vote is lost, and no node stops.
 */
import { metadataGroup } from '../../../src/meta/topology/topology.js';
import { slotOf } from '../../../src/slots/slot.js';
import { replicaPrefix, replicaRange, slotRange } from '../../../storage/index.js';
import { SimRandom } from '../random.js';
import type { NodeOperator } from './node-operator.js';
import type { Companion } from './node-sim.js';
import { listGroups } from './repairs.js';
import type { NodeWorld, SimNode } from './sim-node.js';

export interface BadBlockCounts {
  renewals: number;
  /** The times at which a replica was seen to have stopped applying after a failed read. */
  halts: number;
}

const lookEveryMs = 50;

/** `nodeCount` must leave each group an intact replica. */
export function addBadBlocks(
  world: NodeWorld,
  operator: NodeOperator,
  counts: BadBlockCounts,
  nodeCount: number,
): Companion {
  const random = new SimRandom(world.plan.seed ^ 0xd761);
  const isReplicated = (node: SimNode): boolean =>
    listGroups(node).length > 1 &&
    listGroups(node).every((group) => group.status().membership.membership.incoming.length >= 3);

  function damage(node: SimNode): void {
    for (const { id, replica } of listGroups(node)) {
      const prefix = replicaPrefix(id, replica);
      const slot = slotOf(Buffer.from(`{${random.pick(world.plan.tags) ?? ''}}`));
      if (random.chance(0.3)) node.engine.addBadBlock(replicaRange(prefix));
      else if (id !== metadataGroup) node.engine.addBadBlock(slotRange(prefix, slot));
    }
  }

  async function damageAndAwaitRenewal(node: SimNode): Promise<void> {
    await operator.pause(random.between(0, 3000));
    while (world.isStormy && !isReplicated(node)) await operator.pause(lookEveryMs);
    if (!world.isStormy) return;
    damage(node);
    const isPending = (): boolean =>
      node.engine.hasBadBlocks || node.stateFiles.findReplacedMs() !== undefined;
    while (!node.isDestroyed && isPending()) {
      await operator.pause(lookEveryMs);
      counts.halts += listGroups(node).filter(
        (group) => group.isApplyHalted && group.readFailure,
      ).length;
      // A compaction finds every bad block in the end, even if no client reads it.
      if (node.engine.hasBadBlocks && node.isWell && random.chance(0.01))
        node.life?.enter(() => node.engine.failCompaction());
    }
    counts.renewals += node.stateFiles.renewals;
  }

  const play = async (): Promise<void> => {
    const first = random.integer(0, world.plan.nodes - 1);
    const nodes = Array.from(
      { length: nodeCount },
      (_, n) => world.nodes[(first + n) % world.plan.nodes] ?? [],
    );
    await Promise.all(nodes.flat().map(damageAndAwaitRenewal));
  };
  return { damagesReplicas: false, play };
}
