/**
 * The key events of this process, which Redis' INFO reports. Each event is counted on the node where
 * it happens, so the counts of all nodes add up to those of the cluster.
 */
export const keyspaceCounts = {
  /** The keys that read-only Redis commands found. */
  hits: 0,
  /** The keys that read-only Redis commands did not find. */
  misses: 0,
  /** The expired keys whose removal this node has committed as a leader. */
  expired: 0,
  /** The leases whose expiry this node has committed as a leader. */
  expiredLeases: 0,
  /** The lease checkpoints that this node has committed as a leader. */
  leaseCheckpoints: 0,
  /** The leases whose timers this node has resumed from a checkpoint. */
  resumedLeases: 0,
  /** The keyspace notifications that this node has published. */
  notifications: 0,
};

/** The name, the count and the help text of each counter metric of leases. */
export const leaseCounters = [
  ['leases_expired_total', 'expiredLeases', 'Leases that this node has expired as a leader'],
  [
    'lease_checkpoints_total',
    'leaseCheckpoints',
    'Times that this node has logged the remaining time of a lease as a leader',
  ],
  [
    'leases_resumed_total',
    'resumedLeases',
    'Leases that have kept their remaining time when this node began to time them',
  ],
] as const;

/** What this process has told the clients that cache keys with CLIENT TRACKING. */
export const trackingCounts = {
  /** The keys that were invalidated because they changed. */
  changed: 0,
  /** The keys that were invalidated because the tracking table was full. */
  evicted: 0,
  /** The caches that were invalidated as a whole. */
  flushed: 0,
  /** The clients that were disconnected because they could not be told of a change. */
  disconnected: 0,
};

/** How often this process has slowed or dropped Redis clients, by the names of the metrics. */
export const redisFlowCounts = { memory_waits: 0, evicted_clients: 0, dropped_messages: 0 };

/** The gRPC calls and batches that this process has refused because it was overloaded. */
export const admissionCounts = { refused: 0 };

export function countLookup(isFound: boolean): void {
  if (isFound) keyspaceCounts.hits++;
  else keyspaceCounts.misses++;
}
