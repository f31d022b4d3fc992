/**
 * The controller's timeout-based failure detector. A disconnected node becomes suspect after
 * `suspectAfterMs`, down after `downAfterMs`, and lost after `replaceAfterMs`.
 */
import type { NodeId } from '../../raft/index.js';
import type { ClusterFigures } from './autopilot/figures.js';
import type { NodeRecord, Topology } from '../meta/topology/topology.js';

/** Whether the metadata leader is connected to a node. The leader counts itself as connected. */
export type ConnectionState =
  | { readonly connected: true }
  /** `sinceMs` is the monotonic time at which the node was first seen disconnected. */
  | { readonly connected: false; readonly sinceMs: number };

/**
 * What the metadata leader has observed about the cluster, as input for the controller's decisions.
 */
export interface ClusterFacts {
  readonly topology: Topology;
  /** The connection state of each node. Nodes without an entry keep their state. */
  readonly connections: ReadonlyMap<NodeId, ConnectionState>;
  /** The current monotonic time. */
  readonly nowMs: number;
  /**
   * The nodes in the metadata group's membership according to the leader's own log, including
   * members that are about to leave.
   */
  readonly metadataNodes: readonly NodeId[];
  /**
   * The monotonic time since which this node has led without a stall. Disconnections before that
   * time are not counted (D06).
   */
  readonly leadingSinceMs: number;
  /** The latest sample of disks, sizes and load, if there is one yet. */
  readonly figures?: ClusterFigures | undefined;
  /**
   * The nodes whose status the latest sample has requested. Any other node gets no new replica until
   * the sampler has tried to measure its disk.
   */
  readonly askedNodes?: ReadonlySet<NodeId> | undefined;
}

/**
 * Returns the liveness state that a node should have, or undefined to keep the current one. A node
 * that is down stays down until it reconnects, even under a new leader.
 */
export function nextNodeState(
  facts: ClusterFacts,
  node: NodeId,
  state: 'up' | 'suspect' | 'down',
): 'up' | 'suspect' | 'down' | undefined {
  const connection = facts.connections.get(node);
  if (connection === undefined) return undefined;
  if (connection.connected) return 'up';
  const { suspectAfterMs = Infinity, downAfterMs = Infinity } = facts.topology.settings;
  const disconnectedMs = disconnectedForMs(facts, node);
  if (disconnectedMs >= downAfterMs) return 'down';
  return disconnectedMs >= suspectAfterMs && state === 'up' ? 'suspect' : undefined;
}

/**
 * Returns how long a node has been disconnected during this leader's tenure, or 0 for a connected
 * or unknown node.
 */
export function disconnectedForMs(
  { connections, nowMs, leadingSinceMs }: ClusterFacts,
  node: NodeId,
): number {
  const connection = connections.get(node);
  if (connection === undefined || connection.connected) return 0;
  return Math.max(0, nowMs - Math.max(connection.sinceMs, leadingSinceMs));
}

/**
 * Returns true if a node has been disconnected for `replaceAfterMs`, so that its replicas must be
 * replaced.
 */
export function isLost(facts: ClusterFacts, { id, state }: NodeRecord): boolean {
  const { replaceAfterMs = Infinity } = facts.topology.settings;
  return (
    (state === 'down' || state === 'draining') && disconnectedForMs(facts, id) >= replaceAfterMs
  );
}
