/**
 * Describes and opens the recorded sites of a release (scripts/record-sites.ts): a primary cluster,
 * its backup location with restore points, and a standby before and after its promotion.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { LocalCluster, type LocalClusterOptions } from '../../src/testing/local-cluster.js';
import { patientTimers } from '../processes/support/fixture.js';
import { basePort, recordsFolder } from './recorded-directory.js';
import { readRedisEntries, withRedis, type RedisEntry } from './recorded-redis.js';
import { latin1 } from './recorded-state.js';

export const waitMsMax = 120_000;

/** The releases from 0.5.0 on have recorded sites. */
export const releasesWithSites: readonly string[] = readdirSync(
  join(projectRoot, recordsFolder),
).flatMap((file) => /^(\w+)\.sites\.tar\.gz$/.exec(file)?.[1] ?? []);

/** This node of the primary has the highest priority at the end of the recording. */
export const preferredNode = 2;
/** The replicas on this node were damaged. That of shard 1 is quarantined, and that of shard 2 repaired. */
export const damagedNode = 3;
export const readerNode = 4;
/** The damaged node has a wrong value for this key of shard 1. */
export const quarantinedKey = 'victim-a';
export const leaseTtlMs = 24 * 3_600_000;

export interface RecordedSites {
  /** The wall-clock time at which the primary was killed. */
  readonly recordedMs: number;
  readonly primary: PrimaryState;
  /** The keys of the primary at that time. */
  readonly entries: readonly RedisEntry[];
  /** The lease was never renewed, and its last checkpoint has at most `remainingMs`. */
  readonly lease: { readonly key: string; readonly revision: number; readonly remainingMs: number };
  readonly receipt: RecordedReceipt;
  /** The output of `backup list --points`. */
  readonly listedPoints: readonly { readonly point: number; readonly time: string }[];
  /** The standby has applied `first`, and was then promoted at `second`. */
  readonly points: Readonly<Record<'first' | 'second' | 'third', RecordedPoint>>;
  /** The number of the point that the standby had applied before its promotion. */
  readonly appliedPoint: number;
  /** The keys of the promoted standby, and the revision of the last write that it has served. */
  readonly promoted: { readonly entries: readonly RedisEntry[]; readonly revision: number };
}

export interface RecordedPoint {
  readonly point: number;
  readonly entries: readonly RedisEntry[];
}

/** Identifies a pipeline that one node has forwarded, and that the leader has committed in one phase. */
export interface RecordedReceipt {
  readonly commands: readonly string[];
  readonly replies: readonly number[];
  readonly sessionId: string;
  readonly sequence: number;
}

export interface PrimaryState {
  readonly nodes: readonly object[];
  readonly replicas: readonly object[];
  readonly findings: readonly object[];
}

export function readSitesRecord(release: string): RecordedSites {
  const file = join(projectRoot, recordsFolder, `${release}.sites.json`);
  return JSON.parse(readFileSync(file, 'utf8')) as RecordedSites;
}

/** Returns the launcher's options for a site. All sites use the same ports, so only one can run at a time. */
export function buildSiteOptions(
  directory: string,
  site: 'primary' | 'standby' | 'promoted' | 'restored',
): LocalClusterOptions {
  const clusterId = site === 'promoted' ? 'standby' : site;
  return {
    nodes: site === 'primary' ? 3 : 1,
    directory: join(directory, site),
    basePort,
    redis: true,
    startMsMax: waitMsMax,
    flags: { ...patientTimers, 'cluster-id': clusterId, 'segment-mib': '1' },
  };
}

/** Starts nodes without creating a cluster, and runs a callback once they answer. */
export async function withNodes<T>(
  options: LocalClusterOptions,
  run: (cluster: LocalCluster) => Promise<T>,
): Promise<T> {
  const cluster = await LocalCluster.prepare(options);
  try {
    for (const node of cluster.ids) cluster.startNode(node);
    await cluster.waitFor('the nodes answer', waitMsMax, async () => {
      return (await cluster.statuses()).length === cluster.ids.length;
    });
    return await run(cluster);
  } finally {
    await cluster.stop();
  }
}

export function readEntries(cluster: LocalCluster): Promise<readonly RedisEntry[]> {
  return withRedis(cluster, readRedisEntries);
}

export function waitUntilPreferredNodeLeads(cluster: LocalCluster): Promise<void> {
  return cluster.waitFor(`node ${preferredNode} leads every group`, waitMsMax, async () => {
    const leaders = await cluster.leaders();
    return [0, 1, 2].every((group) => leaders.get(group) === preferredNode);
  });
}

/** Reads the roles and priorities of the nodes, their replicas with any quarantine, and the findings of checks. */
export async function readPrimaryState(cluster: LocalCluster): Promise<PrimaryState> {
  const { nodes } = await cluster.admin.topology();
  const statuses = await cluster.statuses();
  const findings = statuses.flatMap(({ verification }) => verification?.findings ?? []);
  return {
    nodes: nodes.map(({ nodeId, role, priority = 'default' }) => ({ nodeId, role, priority })),
    replicas: statuses.flatMap(({ nodeId, groups }) =>
      groups
        .toSorted((a, b) => a.groupId - b.groupId)
        .map(({ groupId, replicaId, voters, readers, quarantine }) => ({
          nodeId,
          groupId,
          replicaId,
          voters,
          readers,
          ...(quarantine && { reason: quarantine.reason, sinceMs: quarantine.sinceMs }),
        })),
    ),
    findings: findings.map(({ groupId, state, damagedNodes, slots, keys, sinceMs }) => {
      return { groupId, state, damagedNodes, slots, keys: keys.map(latin1), sinceMs };
    }),
  };
}
