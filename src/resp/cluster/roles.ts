/** The roles of nodes in the terms of Redis: a read replica is a replica, and any other node is a master. */
import type { Address } from '../../config/address.js';
import { isReaderNode } from '../../meta/topology/readers.js';
import type { Topology } from '../../meta/topology/topology.js';

/** The role of one of this node's ports, as ROLE, INFO and HELLO report it. */
export type Replication =
  | { readonly kind: 'master'; readonly replicas: readonly Address[] }
  /** The master is undefined while the read replica reaches none. */
  | { readonly kind: 'replica'; readonly master: Address | undefined };

/** A read replica reports this placeholder while it knows no master. */
export const unknownMaster = { host: '?', port: 0, node: 0 };

/**
 * Returns true for a read replica, unless a forced recovery has made it the voter of a shard. It may
 * then lead that shard, so clients and other nodes must treat it like any master.
 */
export function isRedisReplica(topology: Topology, id: number): boolean {
  return (
    isReaderNode(topology, id) &&
    !topology.shards.some(({ replicas }) => replicas.some(({ node }) => node === id))
  );
}
