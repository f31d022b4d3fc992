/** Changes Raft membership: replaces one replica of a shard, or drains and undrains a node. */
import type { ShardInfo } from '../../src/client/index.js';
import {
  listVotingNodes,
  tryRequest,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';

const timeoutMs = 5000;

export const membershipNemesis: Nemesis = {
  name: 'membership',
  holdMs: [500, 6000],
  gapMs: [2000, 8000],
  probe: () => Promise.resolve(undefined),
  inject: (context, random) =>
    random.chance(0.4) ? injectNodeDrain(context, random) : injectReplicaSwap(context, random),
};

async function injectNodeDrain(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { admin } = context.cluster;
  const node = random.pick(listVotingNodes(context));
  const said = await tryRequest(() => admin.changeCluster({ kind: 'drain', node }, { timeoutMs }));
  return {
    what: 'drain, then undrain',
    target: `node ${node}`,
    heal: async () => {
      // Undrain even if the drain timed out, because it may have been applied. If this request is
      // lost too, the final checks undrain the node.
      await tryRequest(() => admin.changeCluster({ kind: 'undrain', node }, { timeoutMs }));
    },
    verifyEffect: () => Promise.resolve(said?.changed === true),
  };
}

/** Adds a replica to a shard. Healing the fault removes one of the original replicas. */
async function injectReplicaSwap(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { admin } = context.cluster;
  const topology = await tryRequest(() => admin.topology({ timeoutMs }));
  if (topology === undefined || topology.shards.length === 0) return undefined;
  const { shardId: shard, nodes }: ShardInfo = random.pick(topology.shards);
  const free = listVotingNodes(context).filter((node) => !nodes.includes(node));
  if (free.length === 0 || nodes.length === 0) return undefined;
  const [added, removed] = [random.pick(free), random.pick(nodes)];
  const change = (kind: string, node: number): Promise<{ changed: boolean } | undefined> =>
    tryRequest(() => admin.changeCluster({ kind, shard, node }, { timeoutMs }));
  const came = await change('addReplica', added);
  return {
    what: 'a replica added, another removed',
    target: `shard ${shard}: node ${added}, node ${removed}`,
    heal: async () => {
      // The cluster rejects a removal that would leave too few replicas. The shard then keeps the
      // extra one.
      if (came !== undefined) await change('removeReplica', removed);
    },
    verifyEffect: () => Promise.resolve(came?.changed === true),
  };
}
