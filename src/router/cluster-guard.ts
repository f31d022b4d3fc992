/**
 * Which cluster a call is for. Clients and nodes name the one that they know; a node of another cluster
 * refuses: its address may have been another node's, or mean another host where the caller is.
 */
import type { Topology } from '../meta/topology/topology.js';
import { KvError } from '../errors.js';

/** Whatever the path, also with streams. Absent: the caller knows no cluster yet. */
export const clusterHeader = 'x-quorate-cluster';

const bootstrapIdLength = 12;

/**
 * "dev/3f9ac21b77e0": the name that an operator gave, and what no other cluster has, also of the same name.
 * Empty as long as there is no cluster.
 */
export function formatClusterIdentity({ version, clusterId, birth }: Topology): string {
  return version === 0 ? '' : `${clusterId}/${birth.slice(0, bootstrapIdLength)}`;
}

/** Undefined: the call may be for this cluster. */
export function findClusterMismatch(callerCluster = '', ownCluster = ''): KvError | undefined {
  if (callerCluster === '' || ownCluster === '' || callerCluster === ownCluster) return undefined;
  return new KvError(
    `this node belongs to cluster '${ownCluster}', the caller to cluster '${callerCluster.slice(0, 100)}': correct the ` +
      'address; if the cluster was created again, create a new client',
    { code: 'KV_WRONG_CLUSTER', outcome: 'notApplied' },
  );
}
