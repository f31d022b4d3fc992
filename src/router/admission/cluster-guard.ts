/**
 * Rejects requests that are meant for another cluster. Callers send the cluster identity that they
 * know, because an address may have been reassigned, or may resolve to a different host for them.
 */
import type { Topology } from '../../meta/topology/topology.js';
import { notAppliedError, type KvError } from '../../runtime/errors.js';

const bootstrapIdLength = 12;

/**
 * Returns the cluster's name and unique bootstrap id, such as "dev/3f9ac21b77e0", or an empty
 * string before bootstrap.
 */
export function formatClusterIdentity({ version, clusterId, birth }: Topology): string {
  return version === 0 ? '' : `${clusterId}/${birth.slice(0, bootstrapIdLength)}`;
}

/** Returns KV_WRONG_CLUSTER if both identities are known and differ, and undefined otherwise. */
export function findClusterMismatch(callerCluster = '', ownCluster = ''): KvError | undefined {
  if (callerCluster === '' || ownCluster === '' || callerCluster === ownCluster) return undefined;
  return notAppliedError(
    'KV_WRONG_CLUSTER',
    `this node belongs to cluster '${ownCluster}', the caller to cluster '${callerCluster.slice(0, 100)}': correct the ` +
      'address; if the cluster was created again, create a new client',
  );
}
