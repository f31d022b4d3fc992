/**
 * Measures the encoded size of large topologies, and how long processing them blocks the event
 * loop. It calls the node's and client's functions in one process.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { printTable } from '../../../src/cli/output.js';
import {
  decide,
  listGroupsNeedingReports,
  type DecisionInput,
} from '../../../src/cluster/decisions.js';
import { writeTopologyCache } from '../../../src/cluster/topology-cache.js';
import { applyCommand } from '../../../src/meta/commands/apply-command.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { digestTopology } from '../../../src/meta/topology/patch.js';
import { diffTopologyRecords } from '../../../src/meta/topology/storage-format.js';
import {
  emptyTopology,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../../../src/meta/topology/topology.js';
import { slotCount } from '../../../src/slots/slot.js';
import { groupId, nodeId, replicaId } from '../../../raft/index.js';
import { changeCostColumns, measureChangeCosts } from './scale-changes.js';

const clusterSizes = [
  { nodes: 10, shards: 128 },
  { nodes: 100, shards: 1024 },
  { nodes: 500, shards: 4096 },
  { nodes: 500, shards: 16_384 },
] as const;
const replicationFactor = 3;
const repetitions = 5;

/** Times several runs and returns the fastest, to exclude background load. */
function timeFastestRun<T>(run: () => T): { readonly ms: number; readonly made: T } {
  const times: number[] = [];
  let made = run();
  for (let n = 0; n < repetitions; n++) {
    const started = performance.now();
    made = run();
    times.push(performance.now() - started);
  }
  return { ms: Math.min(...times), made };
}

function applyOrThrow(topology: Topology, command: MetaCommand): Topology {
  const { topology: after, result } = applyCommand(topology, { command });
  if (result.kind === 'refused') throw new Error(result.message);
  return after;
}

/**
 * Builds a topology as it would look after many joins, shard creations and migrations. It can
 * exceed the limits of `init` and the maximum node count.
 */
function buildTopology(nodeCount: number, shardCount: number): Topology {
  const memberOf = (id: number): NodeRecord => ({
    id: nodeId(id),
    directoryId: id.toString(16).padStart(32, '0'),
    peerAddress: `10.0.${id >> 8}.${id & 255}:7401`,
    clientAddress: `10.0.${id >> 8}.${id & 255}:7400`,
    labels: { host: `h${id}`, zone: `z${id % 3}` },
    weight: 100,
    state: 'up',
    stateSinceMs: 1000,
  });
  const nodes = Array.from({ length: nodeCount }, (_, at) => memberOf(at + 1));
  const metadata = nodes.slice(0, 5).map(({ id }) => ({ replica: id, node: id }));
  const init = { kind: 'init', clusterId: 'scale', nodes: nodes.slice(0, 5), metadata } as const;
  const born = applyOrThrow(emptyTopology, {
    ...init,
    shards: 1,
    replication: replicationFactor,
    nowMs: 1000,
  });
  let next = born.next.replica;
  const shards = Array.from({ length: shardCount }, (_, at): ShardRecord => {
    const replicas = Array.from({ length: replicationFactor }, (__, n) => ({
      replica: replicaId(next++),
      // Place replicas on nearby nodes, with a different stride on each pass over the nodes.
      node: nodeId(((at + n * (1 + Math.floor(at / nodeCount))) % nodeCount) + 1),
    }));
    const id = groupId(at + 1);
    return { id, replicas, replication: replicationFactor, founders: replicas, birthSlots: [] };
  });
  const slots = shards.map(({ id }, at) => ({
    first: Math.floor((at * slotCount) / shardCount),
    last: Math.floor(((at + 1) * slotCount) / shardCount) - 1,
    shard: id,
    epoch: 2,
  }));
  const issued = { ...born.next, node: nodeCount + 1, replica: next, shard: shardCount + 1 };
  return { ...born, nodes, shards, slots, next: issued };
}

/**
 * Builds the input of the cluster controller's `decide`, for a cluster that is healthy except that
 * `away` nodes have been unreachable for an hour.
 */
function buildDecisionInput(topology: Topology, away: number): DecisionInput {
  const nowMs = 10_000_000;
  const seen = new Map(
    topology.nodes.map(({ id }) => [
      id,
      id > topology.nodes.length - away
        ? ({ connected: false, sinceMs: nowMs - 3_600_000 } as const)
        : ({ connected: true } as const),
    ]),
  );
  const metadataNodes = topology.metadata.map(({ node }) => node);
  const base = { topology, connections: seen, nowMs, metadataNodes, leadingSinceMs: 0 };
  const asked = new Set(listGroupsNeedingReports(base));
  const reports = new Map(
    topology.shards
      .filter(({ id }) => asked.has(id))
      .map(({ id, replicas }) => [
        id,
        { voters: replicas.map(({ replica }) => replica), learners: [] },
      ]),
  );
  return { ...base, reports, wallMs: 1_800_000_000_000 };
}

function markNodesDown(topology: Topology, count: number): Topology {
  return topology.nodes
    .slice(-count)
    .reduce(
      (now, { id }) =>
        applyOrThrow(now, { kind: 'setNodeState', node: id, state: 'down', nowMs: 2000 }),
      topology,
    );
}

const formatKib = (bytes: number): string => (bytes / 1024).toFixed(0);
const formatMs = (ms: number): string => ms.toFixed(ms < 10 ? 2 : 0);

/** Measures the work that each node and each client does for a committed topology change. */
function measureTopologyCosts(nodes: number, shards: number, directory: string): readonly string[] {
  const before = buildTopology(nodes, shards);
  const pieces = diffTopologyRecords(emptyTopology, before);
  const pieceBytes = [...pieces.values()].reduce((sum, text) => sum + (text ?? '').length, 0);
  const change = { kind: 'setWeight', node: nodeId(1), weight: 50 } as const;
  const apply = timeFastestRun(() => diffTopologyRecords(before, applyOrThrow(before, change)));
  const digest = timeFastestRun(() => digestTopology({ ...before }));
  const cache = timeFastestRun(() => {
    writeTopologyCache(directory, before);
  });
  const quiet = buildDecisionInput(before, 0);
  const lost = buildDecisionInput(markNodesDown(before, 1), 1);
  return [
    `${nodes} x ${shards}`,
    `${formatKib(pieceBytes)} in ${pieces.size}`,
    formatMs(apply.ms),
    formatMs(digest.ms),
    formatMs(cache.ms),
    formatMs(timeFastestRun(() => decide(quiet)).ms),
    formatMs(timeFastestRun(() => decide(lost)).ms),
  ];
}

/** Runs the topology benchmark and prints the results. */
export function measureTopologies(): void {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-scale-'));
  try {
    const rows = clusterSizes.map(({ nodes, shards }) => [
      ...measureTopologyCosts(nodes, shards, directory),
    ]);
    printTable(
      [
        'nodes x shards',
        'pieces KiB',
        'a change ms',
        'first digest ms',
        'to disk ms',
        'decide ms',
        'decide, one lost ms',
      ],
      rows,
    );
    console.log();
    printTable(
      ['nodes x shards', ...changeCostColumns],
      clusterSizes.flatMap(({ nodes, shards }) =>
        (['change', 'whole'] as const).map((form) => [
          `${nodes} x ${shards}`,
          ...measureChangeCosts(buildTopology(nodes, shards), form),
        ]),
      ),
    );
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
