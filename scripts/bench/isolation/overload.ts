/** `--only overload` offers three times the load that a cluster can serve. */
import { defaultLimits } from '../../../src/config/limits.js';
import type { LocalNode } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { LoadRecorder } from '../load/load-stats.js';
import {
  offerLoad,
  saturate,
  type CallRecorder,
  type OpenLoopConnection,
} from '../load/open-loop.js';
import { encodeCommands, RespConnection } from '../load/resp-connection.js';
import { openUnaryConnection } from '../load/unary-load.js';
import { median } from '../median.js';
import { readThreadCpuSeconds, sumCpuSeconds } from '../process-figures.js';
import { warmUpSeconds } from '../warm-up.js';
import { runOnSeparateCores } from './cpu-affinity.js';
import { generate } from './fixtures.js';
import { listReservedTags, listScatteredKeys } from './keys.js';
import { defaultShards, ObservedCluster, type Observation } from './observed-cluster.js';
import { impactTitles, listImpactCells, printDetails, startTable } from './report.js';

interface OverloadOptions {
  /** The duration of each rate. */
  readonly seconds: number;
  /** How often the capacity and the overload are measured in turn. */
  readonly turns: number;
  /** The factor by which the duration of the warm-up is multiplied. */
  readonly scale: number;
  /** Selects the loads whose names contain one of these texts. */
  readonly steps: readonly string[] | undefined;
  readonly profile: boolean | undefined;
  /** The server of another build. */
  readonly program?: string | undefined;
}

interface Load {
  readonly name: string;
  /** A reply after this time does not count as useful throughput. Redis commands have no deadline. */
  readonly deadlineMs: number;
  /** The requests in flight on each connection while the capacity is measured. */
  readonly depth: number;
  connect(node: LocalNode, recorder: CallRecorder): OpenLoopConnection;
}

const overloadFactor = 3;
const connectionsPerNode = 16;
const keyCount = 100_000;
const grpcDeadlineMs = 2000;
/** The cluster has recovered when its backlog is answered, and writes to all shards are this fast. */
const recoveredMs = 250;
const recoveryTimeoutMs = 120_000;

const pickKeyNumber = (): number => Math.floor(Math.random() * keyCount);

const putLoad: Load = {
  name: 'grpc Put',
  deadlineMs: grpcDeadlineMs,
  depth: 32,
  connect: ({ clientAddress }, recorder) =>
    openUnaryConnection(clientAddress, recorder, {
      operation: 'put',
      path: rpc.put.path,
      encodeRequest: (key, value) => rpc.put.request.encode({ key, value }),
      nextKey: pickKeyNumber,
      timeoutMs: grpcDeadlineMs,
    }),
};

function defineRedisLoad(command: string, keysPerCommand: number, depth: number): Load {
  const keys = listScatteredKeys('k:', keyCount);
  const buildPair = (): string[] => [keys[pickKeyNumber()] ?? '', 'v'.repeat(64)];
  const connect: Load['connect'] = ({ redisPlainAddress }, recorder) => {
    const redis = new RespConnection(redisPlainAddress);
    const send = async (): Promise<void> => {
      const sentMs = performance.now();
      const words = [command, ...generate(keysPerCommand, buildPair).flat()];
      const { error } = await redis.send(encodeCommands([words]));
      if (error === undefined) recorder.recordSuccess(sentMs);
      else recorder.recordFailure(sentMs);
    };
    return {
      get pendingCount() {
        return redis.pendingCount;
      },
      offer: (count) =>
        generate(Math.min(count, defaultLimits.streamsMax - redis.pendingCount), send).length,
      close: () => redis.close(),
    };
  };
  return { name: `redis ${command}`, deadlineMs: Infinity, depth, connect };
}

/** Sorts the replies of one run into useful ones, rejections, and those that came too late. */
class OutcomeRecorder implements CallRecorder {
  readonly useful = new LoadRecorder();
  readonly rejected = new LoadRecorder();
  lateCount = 0;
  private readonly deadlineMs: number;

  constructor(deadlineMs: number) {
    this.deadlineMs = deadlineMs;
  }

  recordSuccess(sentMs: number): void {
    this.record(this.useful, sentMs);
  }

  recordFailure(sentMs: number): void {
    this.record(this.rejected, sentMs);
  }

  private record(latencies: LoadRecorder, sentMs: number): void {
    if (performance.now() - sentMs >= this.deadlineMs) this.lateCount++;
    else latencies.recordSuccess(sentMs);
  }
}

interface RunResult {
  readonly usefulPerSecond: number;
  /** The cells for `runTitles`. */
  readonly cells: readonly number[];
  readonly recoveryMs: number;
}

const runTitles = [
  'CPU us/op',
  'loop us/op',
  'useful p99',
  'rejected',
  'their p50',
  'their p99',
  'too late',
  'unsent',
];

/** Returns the CPU seconds of the nodes, and those of their event loops alone. */
function readCpuTimes(pids: readonly number[]): readonly number[] {
  return [sumCpuSeconds(pids), readThreadCpuSeconds(pids, ({ isMain }) => isMain)];
}

interface LoadRate {
  readonly seconds: number;
  /** The rate of an open loop, or undefined for a closed loop. */
  readonly perSecond?: number | undefined;
}

/** Runs a load, and waits until the cluster has recovered. */
async function runLoad(
  { cluster, pids }: ObservedCluster,
  load: Load,
  { seconds, perSecond }: LoadRate,
): Promise<RunResult> {
  const probes = listReservedTags().map((tag) => Buffer.from(`${tag}probe`));
  const recorder = new OutcomeRecorder(load.deadlineMs);
  const connections = generate(connectionsPerNode, () =>
    cluster.nodes.map((node) => load.connect(node, recorder)),
  ).flat();
  try {
    const cpuBefore = readCpuTimes(pids);
    let unsent = 0;
    if (perSecond === undefined) await saturate(connections, { depth: load.depth, seconds });
    else unsent = await offerLoad(connections, { perSecond, seconds });
    const endMs = performance.now();
    const during = recorder.useful.summarize();
    const cpuUs = readCpuTimes(pids).map(
      (cpu, n) => (1e6 * (cpu - (cpuBefore[n] ?? 0))) / during.operations,
    );
    await cluster.waitFor('the cluster has recovered', recoveryTimeoutMs, async () => {
      if (connections.some(({ pendingCount }) => pendingCount > 0)) return false;
      const puts = probes.map((key) =>
        cluster.admin.put({ key, value: key }, { timeoutMs: recoveredMs }),
      );
      return (await Promise.allSettled(puts)).every(({ status }) => status === 'fulfilled');
    });
    const { operations, p50Us, p99Us } = recorder.rejected.summarize();
    const usefulP99Ms = recorder.useful.summarize().p99Us / 1000;
    return {
      usefulPerSecond: during.operations / during.seconds,
      cells: [
        ...cpuUs,
        usefulP99Ms,
        operations,
        p50Us / 1000,
        p99Us / 1000,
        recorder.lateCount,
        unsent,
      ],
      recoveryMs: performance.now() - endMs,
    };
  } finally {
    for (const connection of connections) connection.close();
  }
}

export async function measureOverload(options: OverloadOptions): Promise<void> {
  const loads = [putLoad, defineRedisLoad('SET', 1, 32), defineRedisLoad('MSET', 10, 4)];
  const layouts = [defaultShards, 1]
    .map((shards) => ({
      shards,
      selected: loads
        .map((load) => ({ ...load, name: `${load.name} on ${shards}` }))
        .filter(({ name }) => options.steps?.some((step) => name.includes(step)) ?? true),
    }))
    .filter(({ selected }) => selected.length > 0);
  if (layouts.length === 0) throw new Error('--steps selects no load: name Put, SET or MSET');
  console.log('Times are in ms. The name of a load ends with the number of shards.');
  for (const { shards, selected } of layouts) await measureLoads(selected, shards, options);
}

async function measureLoads(
  loads: readonly Load[],
  shards: number,
  options: OverloadOptions,
): Promise<void> {
  const { seconds, scale, turns } = options;
  const bystanderOptions = { groups: [listReservedTags()], keepsKeys: true };
  await ObservedCluster.use({ ...options, shards }, async (observed) => {
    const printRow = startTable(
      ['load', 'offered/s', 'useful/s', ...runTitles, 'bystander p99', ...impactTitles, 'recovery'],
      'redis MSET on 8, capacity'.length,
    );
    for (const load of loads) {
      const run = async (rate: LoadRate): Promise<Observation<RunResult>> => {
        await observed.waitForPreferredLeaders();
        return observed.observe(bystanderOptions, () => runLoad(observed, load, rate));
      };
      const measure = async (label: string, perSecond?: number): Promise<number> => {
        const observation = await run({ seconds, perSecond });
        const { usefulPerSecond, cells, recoveryMs } = observation.result;
        printRow([
          `${load.name}, ${label}`,
          perSecond ?? NaN,
          usefulPerSecond,
          ...cells,
          ...observation.bystanders.map(({ p99Ms }) => p99Ms),
          ...listImpactCells(observation),
          recoveryMs,
        ]);
        printDetails(observation);
        return usefulPerSecond;
      };
      // V8 compiles again after the first connections have closed, so the warm-up has two parts.
      for (let n = 0; n < 2; n++) await run({ seconds: warmUpSeconds * scale });
      const ratios: number[] = [];
      await runOnSeparateCores({ clients: observed.clientPids, nodes: observed.pids }, async () => {
        for (let turn = 0; turn < turns; turn++) {
          const capacity = await measure('capacity');
          ratios.push((await measure(`${overloadFactor}x`, overloadFactor * capacity)) / capacity);
        }
      });
      const [kept, least, most] = [median(ratios), Math.min(...ratios), Math.max(...ratios)].map(
        (ratio) => ratio.toFixed(2),
      );
      console.log(`    ${load.name} keeps ${kept} (${least} to ${most}) of its capacity`);
    }
  });
}
