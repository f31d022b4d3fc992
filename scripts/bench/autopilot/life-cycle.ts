/** Simulates a cluster with default settings that grows, shrinks and loses a zone, without any command. */
import { formatBytes, formatDuration, printTable } from '../../../src/cli/output.js';
import { nodesMax } from '../../../src/meta/commands/node-commands.js';
import { slotCount } from '../../../src/slots/slot.js';
import { median } from '../median.js';
import { GiB, ModelCluster } from './model-cluster.js';

/** The state of the cluster once the moves of a phase have ended. */
export interface PhaseResult {
  readonly name: string;
  readonly tookMs: number;
  readonly actions: number;
  readonly shards: number;
  readonly largestShardBytes: number;
  /** The fewest and the most replicas on a running node. */
  readonly replicas: readonly [number, number];
  readonly groupsAtRisk: number;
  readonly decisionTimesMs: readonly number[];
}

const stepsMax = 50_000;

/** Throws if a group loses its quorum, or if the moves of a phase do not end. */
export function* simulateLifeCycle(nodeCount: number): Generator<PhaseResult> {
  const nodes = Array.from({ length: nodeCount }, (_, at) => ({
    labels: { zone: 'abc'.charAt(at % 3) },
  }));
  const cluster = new ModelCluster(nodes.slice(0, 1), {
    shards: 8,
    replication: 1,
    settings: { replicas: 3 },
  });
  const fill = (bytes: number): void => {
    // The sizes of the slots vary by a fifth.
    cluster.slotBytes.set(
      cluster.slotBytes.map((_, slot) => (bytes / slotCount) * (1 + 0.2 * Math.sin(slot))),
    );
  };
  const finish = (name: string): PhaseResult => {
    const tookMs = cluster.settle(undefined, stepsMax);
    const figures = cluster.measure();
    const counts = Array.from(figures.nodes.values(), ({ replicaBytes }) => replicaBytes.size);
    return {
      name,
      tookMs,
      actions: cluster.actions.splice(0).length,
      shards: figures.shards.size,
      largestShardBytes: Math.max(...Array.from(figures.shards.values(), ({ bytes }) => bytes)),
      replicas: [Math.min(...counts), Math.max(...counts)],
      groupsAtRisk: cluster.countGroupsAtRisk(),
      decisionTimesMs: cluster.decisionTimesMs.splice(0),
    };
  };
  const bytes = 2 * GiB * nodeCount;
  fill(bytes);
  for (const node of nodes.slice(1)) cluster.addNode(node);
  yield finish(`1 node grows to ${nodeCount}, with ${formatBytes(bytes)}`);
  fill(10 * bytes);
  yield finish('the data grows tenfold');
  fill(bytes);
  yield finish('the data shrinks again');
  cluster.setZoneRunning('a', false);
  yield finish('a zone fails');
  cluster.setZoneRunning('a', true);
  yield finish('the zone returns');
}

export function measureLifeCycle(): void {
  printTable(
    [
      'phase',
      'actions',
      'moves end after',
      'shards',
      'largest',
      'replicas per node',
      'groups that need one zone',
      'decision ms: median',
      'longest',
    ],
    Array.from(simulateLifeCycle(nodesMax), (phase) => [
      phase.name,
      String(phase.actions),
      formatDuration(phase.tookMs),
      String(phase.shards),
      formatBytes(phase.largestShardBytes),
      phase.replicas.join(' to '),
      String(phase.groupsAtRisk),
      median(phase.decisionTimesMs).toFixed(1),
      Math.max(...phase.decisionTimesMs).toFixed(0),
    ]),
  );
}
