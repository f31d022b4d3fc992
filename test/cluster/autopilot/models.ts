/** Builds simulated clusters for the tests of the autopilot. */
import { ModelCluster, type ModelNode } from '../../../scripts/bench/autopilot/model-cluster.js';
import { describePlan } from '../../../src/cluster/autopilot/plan.js';
import { ProblemTracker } from '../../../src/cluster/autopilot/problems.js';
import { listBlockedRepairs } from '../../../src/cluster/blocked-repairs.js';

export const minuteMs = 60_000;
export const hourMs = 60 * minuteMs;

/** Returns one node for each letter, which names its zone. */
export function inZones(zones: string): ModelNode[] {
  return Array.from(zones, (zone) => ({ labels: { zone } }));
}

export function createModel(
  zones: string,
  settings: Record<string, number> = {},
  shards = 8,
): ModelCluster {
  return new ModelCluster(inZones(zones), {
    shards,
    replication: Math.min(3, zones.length),
    settings,
  });
}

/** Describes the automatic actions since the last call. */
export function takeActions({ actions }: ModelCluster): string[] {
  return actions
    .splice(0)
    .flatMap((each) => (each.kind === 'automaticChange' ? `${each.what}: ${each.reason}` : []));
}

export function describeNext({ plan }: ModelCluster): string {
  const { nextAction, reason, waitingFor } = describePlan(plan);
  return `${nextAction}: ${reason}; waits for ${waitingFor}`;
}

export function countReplicas(cluster: ModelCluster): number[] {
  return Array.from(cluster.measure().nodes.values(), ({ replicaBytes }) => replicaBytes.size);
}

/** Returns the texts of the warnings that the cluster has if it stays as it is for `ms`. */
export function listWarnings(cluster: ModelCluster, ms = hourMs): string[] {
  const sample = { topology: cluster.topology, figures: cluster.measure() };
  const tracker = new ProblemTracker();
  tracker.update(sample, 0);
  return [...listBlockedRepairs(cluster.collectFacts()), ...tracker.update(sample, ms)].map(
    ({ text }) => text,
  );
}
