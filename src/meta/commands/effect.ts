/**
 * Defines the result type of the metadata command handlers, and the lookups and checks that they
 * share.
 */
import type { Permissions } from '../../auth/permissions.js';
import type { Rejection, RejectionReason } from './schema.js';
import {
  getNodeHost,
  findNode,
  findShard,
  type NodeRecord,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from '../topology/topology.js';
import type { IssuedIds } from '../../../proto/issued-ids.js';

export type CommandEffect =
  | {
      readonly kind: 'changed';
      readonly topology: Topology;
      /** The new permissions. The field is absent if the command does not change them. */
      readonly rights?: Permissions;
      readonly issued: IssuedIds;
    }
  | { readonly kind: 'unchanged'; readonly issued: IssuedIds }
  | Rejection;

/**
 * Builds the effect of a command that changed the topology. `issued` has the ids that it allocated.
 */
export function changed(topology: Topology, issued: IssuedIds = {}): CommandEffect {
  return { kind: 'changed', topology, issued };
}

/** Builds the effect of a command that succeeded without changing anything. */
export function unchanged(issued: IssuedIds = {}): CommandEffect {
  return { kind: 'unchanged', issued };
}

/** Builds the effect of a command that is invalid and changes nothing. */
export function rejected(reason: RejectionReason, message: string): Rejection {
  return { kind: 'refused', reason, message };
}

export function isRejection(value: object): value is Rejection {
  return 'kind' in value && value.kind === 'refused';
}

/** Returns the node with this id, or a rejection if the node is unknown or removed. */
export function requireNode(topology: Topology, id: number): NodeRecord | Rejection {
  const node = findNode(topology, id);
  if (node === undefined)
    return rejected(
      'unknownNode',
      `cluster '${topology.clusterId}' has no node ${id}: list the nodes to see their ids`,
    );
  if (node.state === 'removed')
    return rejected(
      'nodeRemoved',
      `node ${id} was removed, and its id is never used again: ` +
        'move its data directory away and let it join as a new node',
    );
  return node;
}

/** Returns the node if it is up and can receive voting replicas, or else a rejection. */
export function requireUpNode(topology: Topology, id: number): NodeRecord | Rejection {
  const node = requireNode(topology, id);
  if (isRejection(node)) return node;
  if (node.role === 'reader')
    return rejected(
      'badNode',
      `node ${id} is a read replica, which never votes or leads: choose another node`,
    );
  if (node.state === 'up') return node;
  return rejected(
    'nodeNotUp',
    `node ${id} is ${node.state} and cannot get replicas: choose a node that is up, or ` +
      (node.state === 'draining' ? 'undrain this one first' : 'restart this one first'),
  );
}

/**
 * Rejects `node` if one of `replicas` is already on the same host, because one host failure would
 * then take out two replicas.
 */
export function checkHostAntiAffinity(
  topology: Topology,
  replicas: readonly Pick<ReplicaRecord, 'node'>[],
  node: NodeRecord,
  groupName: string,
): Rejection | undefined {
  const host = getNodeHost(node);
  for (const { node: id } of replicas) {
    const other = findNode(topology, id);
    if (other === undefined || getNodeHost(other) !== host) continue;
    if (other.id === node.id)
      return rejected(
        'sharedHost',
        `node ${node.id} has a replica of ${groupName} already: choose a node that has none`,
      );
    return rejected(
      'sharedHost',
      `node ${node.id} shares ${host} with node ${other.id}, which has a replica of ${groupName} ` +
        'already: choose a node on another host',
    );
  }
  return undefined;
}

/**
 * Validates a command's `placement`, which lists the nodes of each of its `count` new shards.
 * Returns a rejection if those nodes cannot hold the shards.
 */
export function checkPlacement(
  topology: Topology,
  placement: readonly (readonly number[])[] | undefined,
  { count, replication }: { readonly count: number; readonly replication: number },
): Rejection | undefined {
  if (placement === undefined) return undefined;
  if (placement.length !== count || placement.some(({ length }) => length !== replication))
    return rejected(
      'badReplication',
      `placement must name ${replication} nodes for each of ${count} new shards`,
    );
  for (const ids of placement) {
    const replicas: Pick<ReplicaRecord, 'node'>[] = [];
    for (const id of ids) {
      const node = requireUpNode(topology, id);
      if (isRejection(node)) return node;
      const hostConflict = checkHostAntiAffinity(topology, replicas, node, 'the new shard');
      if (hostConflict !== undefined) return hostConflict;
      replicas.push({ node: node.id });
    }
  }
  return undefined;
}

export function requireShard(topology: Topology, id: number): ShardRecord | Rejection {
  return (
    findShard(topology, id) ??
    rejected(
      'unknownShard',
      `cluster '${topology.clusterId}' has no shard ${id}: list the shards to see their ids`,
    )
  );
}

export function withNode(topology: Topology, node: NodeRecord): Topology {
  return {
    ...topology,
    nodes: topology.nodes.map((each) => (each.id === node.id ? node : each)),
  };
}

export function withShard(topology: Topology, shard: ShardRecord): Topology {
  return {
    ...topology,
    shards: topology.shards.map((each) => (each.id === shard.id ? shard : each)),
  };
}
