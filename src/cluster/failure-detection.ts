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
   * time are not counted.
   */
  readonly leadingSinceMs: number;
  /** What this node has seen of the nodes that are marked as down, also before it became leader. */
  readonly downtimes?: ReadonlyMap<NodeId, Downtime>;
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
 * replaced. The time that it was down under earlier leaders counts too, once this leader has missed it
 * for `downAfterMs` itself. That lets the node reconnect after a partition that left no leader.
 */
export function isLost(facts: ClusterFacts, { id, state, stateSinceMs }: NodeRecord): boolean {
  if (state !== 'down' && state !== 'draining') return false;
  const { downAfterMs = Infinity, replaceAfterMs = Infinity } = facts.topology.settings;
  const disconnectedMs = disconnectedForMs(facts, id);
  if (disconnectedMs >= replaceAfterMs) return true;
  const downtime = facts.downtimes?.get(id);
  const downMs = downtime?.stateSinceMs === stateSinceMs ? downtime.ms : 0;
  return disconnectedMs >= downAfterMs && downMs >= replaceAfterMs;
}

interface Downtime {
  /** Identifies the outage: the node's record has another value once the node has returned. */
  readonly stateSinceMs: number;
  readonly ms: number;
}

/**
 * Counts how long each node has been both marked as down and disconnected from this one, which need
 * not lead. The time in the node's record cannot replace this count. It comes from another machine's
 * clock, and includes the hours in which the whole cluster was switched off.
 */
export class DowntimeCounter {
  byNode: ReadonlyMap<NodeId, Downtime> = new Map();

  advance({ nodes }: Topology, isConnected: (node: NodeId) => boolean, elapsedMs: number): void {
    const downtimes = new Map<NodeId, Downtime>();
    for (const { id, state, stateSinceMs } of nodes) {
      if (state !== 'down' || isConnected(id)) continue;
      const before = this.byNode.get(id);
      const ms = before?.stateSinceMs === stateSinceMs ? before.ms + elapsedMs : 0;
      downtimes.set(id, { stateSinceMs, ms });
    }
    this.byNode = downtimes;
  }
}
