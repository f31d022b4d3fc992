/** Helpers that describe cluster states and the expected controller decisions concisely. */
import { expect } from 'chai';
import { nodeId, replicaId } from '../../../raft/index.js';
import {
  decide,
  type MembershipReport,
  type DecisionInput,
} from '../../../src/cluster/decisions.js';
import type { ConnectionState } from '../../../src/cluster/failure-detection.js';
import type { CommandOf, MetaCommand } from '../../../src/meta/commands/schema.js';
import { metadataGroup, findShard, type Topology } from '../../../src/meta/topology/topology.js';
import type { ClusterFigures } from '../../../src/cluster/autopilot/figures.js';
import { listShardSpans } from '../../../src/slots/slot-map.js';
import { countSlots } from '../../../src/slots/slot-spans.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';

export const nowMs = 10_000_000;
export const wallMs = 5_000;
export const replaceAfterMs = 300_000;

/**
 * A cluster state. The default is one shard with replicas on nodes 1, 2 and 3, and the spare nodes
 * 4 and 5.
 */
export interface World {
  readonly topology: Topology;
  /** How long each node has been disconnected, in milliseconds. */
  readonly silent?: Readonly<Record<number, number>>;
  readonly leadingMs?: number;
  /** The voters that shard 1 reports. Defaults to those in the topology; null means no report. */
  readonly voters?: readonly number[] | null;
  readonly learners?: readonly number[];
  /** The voters and learners that the metadata group reports. By default there is no report. */
  readonly metadata?: { readonly voters: readonly number[]; readonly learners?: readonly number[] };
  /** The nodes that host members of the metadata group. Defaults to those in the topology. */
  readonly metadataNodes?: readonly number[];
}

export function situationOf(world: World): DecisionInput {
  const { topology, silent = {}, leadingMs = nowMs } = world;
  const seen = new Map(
    topology.nodes.map(({ id }): [typeof id, ConnectionState] => {
      const ms = silent[id];
      return [
        id,
        ms === undefined ? { connected: true } : { connected: false, sinceMs: nowMs - ms },
      ];
    }),
  );
  return {
    topology,
    connections: seen,
    nowMs,
    wallMs,
    leadingSinceMs: nowMs - leadingMs,
    metadataNodes: world.metadataNodes?.map(nodeId) ?? topology.metadata.map(({ node }) => node),
    reports: reportsOf(world),
    figures: measureEmptyCluster(topology),
  };
}

function measureEmptyCluster({ nodes, shards, slots }: Topology): ClusterFigures {
  const node = {
    sizeBytes: 1e9,
    freeBytes: 1e9,
    reserveBytes: 0,
    replicaBytes: new Map(),
  };
  return {
    wallMs,
    nodes: new Map(nodes.map(({ id }) => [id, node])),
    shards: new Map(
      shards.map(({ id }) => [
        id,
        { bytes: 0, diskBytes: 0, slotCount: countSlots(listShardSpans(slots, id)) },
      ]),
    ),
    slotSizes: new Map(),
    calmMs: 0,
    flappingNodes: [],
  };
}

function reportsOf({ topology, voters, learners = [], metadata }: World): DecisionInput['reports'] {
  const metadataReport: MembershipReport | undefined = metadata && {
    voters: metadata.voters.map(replicaId),
    learners: (metadata.learners ?? []).map(replicaId),
  };
  const first = metadataReport ? [[metadataGroup, metadataReport] as const] : [];
  if (voters === null) return new Map(first);
  return new Map([
    ...first,
    ...topology.shards.map((shard): [typeof shard.id, MembershipReport] => {
      const named = shard.replicas.map(({ replica }) => replica);
      const said = shard.id === 1 && voters !== undefined ? voters.map(replicaId) : named;
      return [shard.id, { voters: said, learners: learners.map(replicaId) }];
    }),
  ]);
}

export function decided(world: World): readonly MetaCommand[] {
  const situation = situationOf(world);
  const commands = decide(situation);
  const topology = after(situation.topology, ...commands);
  expect(decide({ ...situation, topology }), 'once applied, nothing more').to.deep.equal([]);
  return commands;
}

export function nodesOf(topology: Topology): readonly number[] {
  return (findShard(topology, 1)?.replicas ?? []).map(({ node }) => node);
}

export function replicasOf(topology: Topology): readonly number[] {
  return (findShard(topology, 1)?.replicas ?? []).map(({ replica }) => replica);
}

/** Nodes 4 and 5 join later, so that shard 1 has its replicas on 1, 2 and 3. */
export function spareCluster(...commands: readonly MetaCommand[]): Topology {
  return after(clusterOf(3, { shards: 1 }), joinOf(4), joinOf(5), ...commands);
}

export const down = (node: number, at = 3_000): MetaCommand => ({
  kind: 'setNodeState',
  node,
  state: 'down',
  nowMs: at,
});
export const up = (node: number, at: number): MetaCommand => ({
  kind: 'setNodeState',
  node,
  state: 'up',
  nowMs: at,
});
export const replace = (from: number, to: number, at = 3_500): MetaCommand => ({
  kind: 'replaceReplica',
  shard: 1,
  from,
  to,
  nowMs: at,
});
const drainOf = (node: number): CommandOf<'drain'> => ({ kind: 'drain', node, nowMs: 3_000 });
export const drain = (node: number): MetaCommand => drainOf(node);
export const drainTo = (node: number, to: number): MetaCommand => ({ ...drainOf(node), to });
export const setting = (name: string, value: number): MetaCommand => ({
  kind: 'setSetting',
  name,
  value,
});
export const metadataOn = (...nodes: number[]): MetaCommand => ({ kind: 'setMetadata', nodes });

/** Describes a command by its kind and its most important field, short enough for a table. */
export function brief(command: MetaCommand): string {
  switch (command.kind) {
    case 'setNodeState':
      return `${command.node} ${command.state}`;
    case 'replaceReplica':
      return `shard ${command.shard}: ${command.from} -> ${command.to}`;
    case 'addReplica':
      return `shard ${command.shard}: + ${command.node}`;
    case 'setMetadata':
      return `metadata: ${command.nodes.join(', ')}`;
    case 'endOperation':
      return `${command.id} ${command.state}: ${command.progress}`;
    default:
      return command.kind;
  }
}
