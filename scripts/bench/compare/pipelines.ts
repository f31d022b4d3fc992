/**
 * `npm run bench -- --only pipelines` measures one long Redis pipeline at a follower of three nodes
 * with one shard. With `--vs`, it compares the rates with those of another commit.
 */
import { shapeLinks, type Distance } from '../../../src/testing/network/distances.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import type { LoadStats } from '../load/load-stats.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { encodeCommands, RespConnection } from '../load/resp-connection.js';
import { withSystem } from '../stores/compared-store.js';
import { startDefaultCluster, type DefaultCluster } from '../stores/default-cluster.js';
import { warmUpSeconds } from '../warm-up.js';
import { runByDuration, selectWorkloads, type RoundOptions, type Workload } from './rounds.js';
import { createClusterRow, StoreTable } from './store-table.js';

interface PipelineOptions extends RoundOptions {
  readonly steps: readonly string[] | undefined;
}

export interface OtherBuild {
  readonly name: string;
  readonly program: string;
}

interface Builds {
  readonly own: DefaultCluster;
  readonly other?: { readonly name: string; readonly cluster: DefaultCluster };
}

type PipelineCase = Workload<RespServer>;
type Command = 'GET' | 'SET';

/** A round lasts this share of `--seconds`, so that all cases together take about two minutes. */
const roundShare = 0.4;
/** The number of commands in the first run of a case, whose rate is not yet known. */
const firstCallCount = 1600;
/** A long pipeline cycles through this many keys, which is more than a node keeps in flight. */
const longPipelineKeys = 10_000;
const smallValue = 'value';
/** Node 1 leads and commits with node 2, and the client uses node 3. */
const distances: readonly Distance[] = [
  { between: [1, 2], roundTripMs: 10, kilobitsPerSecond: 100_000 },
  { between: [2, 3], roundTripMs: 40, kilobitsPerSecond: 100_000 },
  { between: [1, 3], roundTripMs: 150, kilobitsPerSecond: 100_000 },
];

/** Writes all commands at once to one connection, as `redis-cli --pipe` does. Encoding them is not timed. */
async function sendLongPipeline(
  port: number,
  command: Command,
  length: number,
): Promise<LoadStats> {
  const operations = Math.ceil(length);
  const cycle = encodeCommands(
    Array.from({ length: longPipelineKeys }, (_, n) => {
      const key = `small:${longPipelineKeys + n}`;
      return command === 'SET' ? [command, key, smallValue] : [command, key];
    }),
  ).bytes;
  // All commands have the same size, so repeating the cycle ends with a whole one.
  const bytes = Buffer.alloc(operations * (cycle.length / longPipelineKeys), cycle);
  const redis = new RespConnection(`127.0.0.1:${port}`);
  const startMs = performance.now();
  const { error, head, lastBulk } = await redis.send({ bytes, replyCount: operations });
  const seconds = (performance.now() - startMs) / 1000;
  redis.close();
  const isRight =
    command === 'SET' ? head === '+OK' : head !== '$-1' && String(lastBulk) === smallValue;
  if (error !== undefined || !isRight) throw new Error(`${command} has returned ${error ?? head}`);
  return { operations, failures: 0, seconds, p50Us: NaN, p99Us: NaN };
}

function defineLongCase(place: 'local' | 'distant', command: Command): PipelineCase {
  const run = runByDuration<RespServer>(firstCallCount, ({ port }, calls) =>
    sendLongPipeline(port, command, calls),
  );
  return { name: `${place} ${command}`, codePath: command, run };
}

async function createDistantNetwork(): Promise<LoopbackNetwork> {
  const network = new LoopbackNetwork();
  await network.shape(shapeLinks([1, 2, 3], distances));
  return network;
}

/** Runs a cluster of this build, and one of the other build if there is one. */
function withBuilds(
  place: 'local' | 'distant',
  other: OtherBuild | undefined,
  use: (builds: Builds) => Promise<void>,
): Promise<void> {
  const start = async (directory: string, program?: string): Promise<DefaultCluster> => {
    const cluster = await startDefaultCluster(directory, 1, {
      ...(program !== undefined && { program }),
      ...(place === 'distant' && { network: await createDistantNetwork() }),
    });
    // Distant nodes mostly wait, so they would need minutes for the CPU time of the usual warm-up.
    return { ...cluster, startsWarm: place === 'distant' };
  };
  return withSystem(start, (own) =>
    other === undefined
      ? use({ own })
      : withSystem(
          (directory) => start(directory, other.program),
          (cluster) => use({ own, other: { name: other.name, cluster } }),
        ),
  );
}

const listClusters = ({ own, other }: Builds): readonly DefaultCluster[] =>
  other === undefined ? [own] : [own, other.cluster];

function measureCase(table: StoreTable, { own, other }: Builds, load: PipelineCase): Promise<void> {
  const bases = other === undefined ? [] : [createClusterRow(other.name, other.cluster, load, [])];
  return table.measureCase(load.name, [...bases, createClusterRow('this build', own, load, bases)]);
}

/** Writes the keys for at least `loadSeconds`, and then measures the cases. */
async function measureLongCases(
  table: StoreTable,
  builds: Builds,
  cases: readonly PipelineCase[],
  loadSeconds = 0,
): Promise<void> {
  if (cases.length === 0) return;
  const endMs = performance.now() + loadSeconds * 1000;
  await Promise.all(
    listClusters(builds).map(async ({ port }) => {
      do await sendLongPipeline(port, 'SET', longPipelineKeys);
      while (performance.now() < endMs);
    }),
  );
  for (const load of cases) await measureCase(table, builds, load);
}

export async function comparePipelines(
  options: PipelineOptions,
  other?: OtherBuild,
): Promise<void> {
  const groups = [
    [defineLongCase('local', 'GET'), defineLongCase('local', 'SET')],
    [defineLongCase('distant', 'GET'), defineLongCase('distant', 'SET')],
  ];
  const selected = selectWorkloads(groups.flat(), options.steps?.join(), '--steps');
  const [local = [], distant = []] = groups.map((cases) =>
    cases.filter((each) => selected.includes(each)),
  );
  console.log(
    `Clients use a follower of one shard. Figures are medians of ${options.turns} rounds.\n` +
      'Each case is one long pipeline. A distant follower is 150 ms from its leader.',
  );
  const table = new StoreTable({ ...options, seconds: roundShare * options.seconds });
  if (local.length > 0)
    await withBuilds('local', other, (builds) => measureLongCases(table, builds, local));
  // The writes warm the distant nodes up, and give them time to measure their round trips.
  if (distant.length > 0)
    await withBuilds('distant', other, (builds) =>
      measureLongCases(table, builds, distant, warmUpSeconds),
    );
  table.print();
}
