/**
 * Implements the ClusterAccess interface for the backup commands, with a real client and real
 * timers.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { NodeTarget } from '../../client/admin-client.js';
import type { QuorateClient } from '../../client/index.js';
import { fetchVoterOverview } from '../cluster/cluster-overview.js';
import { TransientCutFailure, type ClusterAccess } from '../../backup/cut/cut.js';
import type { ReplicaChecks } from '../../backup/cut/open-snapshots.js';
import { awaitsPromotion, type ClusterOverview } from '../../overview/overview.js';
import { processClock } from '../../runtime/clock.js';
import { requireServingLevel } from '../../config/level.js';
import { UsageError } from '../../runtime/command-errors.js';

export function createClusterAccess(client: QuorateClient, signal?: AbortSignal): ClusterAccess {
  // A backup must never take a shard from another cluster that answers at a leader's address.
  const targetsByAddress = new Map<string, NodeTarget>();
  return {
    findLeaders: async () => {
      const overview = await fetchVoterOverview(client);
      const { topology, nodes } = overview;
      requireServingLevel(topology, 'a snapshot');
      for (const { node } of nodes) targetsByAddress.set(node.clientAddress, { topology, node });
      return findShardLeaders(overview);
    },
    callNode: async (address, method, request, options) => {
      const target = targetsByAddress.get(address);
      if (target === undefined) throw new RangeError(`no node has the address ${address}`);
      return client.atNode(target, method, request, options);
    },
    sleep: (ms) => sleep(ms, undefined, { signal }),
    startInterval: (ms, run) => processClock.every(ms, run),
    wallMs: () => Date.now(),
    random: () => Math.random(),
  };
}

/** Returns the last time at which a replica was known to be damaged, in Unix milliseconds, or 0. */
export async function fetchLastDamageMs(client: QuorateClient): Promise<number> {
  return summarizeChecks(await fetchVoterOverview(client)).lastDamageMs;
}

function summarizeChecks({ nodes }: Pick<ClusterOverview, 'nodes'>): ReplicaChecks {
  const status = nodes.find(({ reply }) => reply?.verification)?.reply?.verification;
  const isClean =
    status?.uncheckedGroups === 0 && status.findings.every(({ state }) => state === 'resolved');
  return {
    lastDamageMs: Math.max(0, ...nodes.map(({ reply }) => reply?.lastDamageMs ?? 0)),
    checkedMs: isClean ? Math.max(0, Date.now() - status.oldestCheckAgeMs) : undefined,
  };
}

function findShardLeaders({
  topology,
  groups,
  nodes,
}: ClusterOverview): Awaited<ReturnType<ClusterAccess['findLeaders']>> {
  if (awaitsPromotion(topology))
    throw new UsageError(
      `cluster '${topology.clusterId}' is a standby, and has no consistent state until it is promoted: use its primary, or the primary's backups`,
    );
  const addresses = new Map(topology.nodes.map((node) => [node.nodeId, node.clientAddress]));
  const leaders = new Map<number, string>();
  for (const { id, name, leader, problem } of groups.slice(1)) {
    const address = addresses.get(leader?.node ?? 0);
    if (address === undefined) throw new TransientCutFailure(`${name}: ${problem}`);
    leaders.set(id, address);
  }
  return {
    clusterId: topology.clusterId,
    identity: topology.identity,
    checks: summarizeChecks({ nodes }),
    leaders,
  };
}
