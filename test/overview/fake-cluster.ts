/** Builds the topology and the status replies of an imaginary cluster. */
import type { GroupStatusMessage, StatusReply, TopologyReply } from '../../proto/messages.js';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { countSlots } from '../../src/slots/slot-spans.js';

export function createTopology(nodeCount: number, shards: number): Topology {
  const ids = Array.from({ length: nodeCount }, (_, index) => index + 1);
  const nodes = ids.map((id) => ({
    id,
    directoryId: id.toString(16).padStart(32, '0'),
    peerAddress: `q${id}:7401`,
    clientAddress: `q${id}:7400`,
    labels: {},
    weight: 100,
  }));
  const metadata = ids.slice(0, 3).map((id) => ({ replica: id, node: id }));
  const { topology, result } = applyCommand(emptyTopology, {
    command: {
      kind: 'init',
      clusterId: 'test',
      nodes,
      metadata,
      shards,
      replication: 3,
      level: 8,
      nowMs: 1,
    },
  });
  if (result.kind === 'refused') throw new Error(result.message);
  return topology;
}

export function createTopologyReply(nodeCount: number, shards: number): TopologyReply {
  return buildTopologyReply(createTopology(nodeCount, shards));
}

/** Returns the status of a node in a healthy cluster, where the first replica of a group leads. */
export function createStatus(
  { metadataNodes, shards, slots }: TopologyReply,
  nodeId: number,
): StatusReply {
  const groups = [{ shardId: 0, nodes: metadataNodes }, ...shards]
    .filter(({ nodes }) => nodes.includes(nodeId))
    .map(({ shardId, nodes }): GroupStatusMessage => ({
      groupId: shardId,
      kind: shardId === 0 ? 'metadata' : 'shard',
      replicaId: nodeId,
      role: nodes[0] === nodeId ? 'leader' : 'follower',
      term: 1,
      leaderNode: nodes[0] ?? 0,
      leaderAddress: '',
      firstIndex: 1,
      lastIndex: 9,
      commitIndex: 9,
      appliedIndex: 9,
      voters: nodes,
      learners: [],
      slots: countSlots(slots.filter((range) => range.shardId === shardId)),
      keys: 5,
      restoring: false,
      voterReplicas: nodes,
      learnerReplicas: [],
      membershipCommitted: true,
    }));
  return {
    clusterId: 'test',
    nodeId,
    version: '0.3.0',
    uptimeMs: 1000,
    clientAddress: `q${nodeId}:7400`,
    peerAddress: `q${nodeId}:7401`,
    groups,
    peers: [],
    rssBytes: 1,
    raftLogBytes: 1,
    diskFreeBytes: 1,
    diskFull: false,
  };
}
