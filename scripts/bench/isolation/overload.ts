/** `--only overload` offers one, two and three times the load that a cluster can serve. */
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
import { warmUpSeconds } from '../warm-up.js';
import { generate } from './fixtures.js';
import { listReservedTags, listScatteredKeys } from './keys.js';
import { ObservedCluster } from './observed-cluster.js';
import { impactTitles, listImpactCells, printDetails, startTable } from './report.js';

interface OverloadOptions {
  /** The duration of each rate. */
  readonly seconds: number;
  /** The factor by which the duration of the warm-up is multiplied. */
  readonly scale: number;
  /** Selects the loads whose names contain one of these texts. */
  readonly steps: readonly string[] | undefined;
  readonly profile: boolean | undefined;
}

interface Load {
  readonly name: string;
  /** A reply after this time does not count as useful throughput. Redis commands have no deadline. */
  readonly deadlineMs: number;
  /** The requests in flight on each connection while the capacity is measured. */
  readonly depth: number;
  connect(node: LocalNode, recorder: CallRecorder): OpenLoopConnection;
}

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

const runTitles = ['useful p99', 'rejected', 'their p50', 'their p99', 'too late', 'unsent'];

/**
 * Runs a load, and waits until the cluster has recovered. The load is an open loop at `perSecond`, or a
 * closed loop if that is undefined.
 */
async function runLoad(
  { cluster }: ObservedCluster,
  load: Load,
  { seconds, perSecond }: { readonly seconds: number; readonly perSecond?: number },
): Promise<RunResult> {
  const probes = listReservedTags().map((tag) => Buffer.from(`${tag}probe`));
  const recorder = new OutcomeRecorder(load.deadlineMs);
  const connections = generate(connectionsPerNode, () =>
    cluster.nodes.map((node) => load.connect(node, recorder)),
  ).flat();
  try {
    let unsent = 0;
    if (perSecond === undefined) await saturate(connections, { depth: load.depth, seconds });
    else unsent = await offerLoad(connections, { perSecond, seconds });
    const endMs = performance.now();
    const during = recorder.useful.summarize();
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
      cells: [usefulP99Ms, operations, p50Us / 1000, p99Us / 1000, recorder.lateCount, unsent],
      recoveryMs: performance.now() - endMs,
    };
  } finally {
    for (const connection of connections) connection.close();
  }
}

export async function measureOverload(options: OverloadOptions): Promise<void> {
  const { seconds, scale, steps } = options;
  const loads = [putLoad, defineRedisLoad('SET', 1, 32), defineRedisLoad('MSET', 10, 4)].filter(
    ({ name }) => steps?.some((step) => name.includes(step)) ?? true,
  );
  if (loads.length === 0) throw new Error('--steps selects no load: name Put, SET or MSET');
  const bystanderOptions = { groups: [listReservedTags()], keepsKeys: true };
  await ObservedCluster.use(options, async (observed) => {
    console.log('Times are in ms.');
    const printRow = startTable(
      [
        'load',
        'offered/s',
        'useful/s',
        'of peak',
        ...runTitles,
        'bystander p99',
        ...impactTitles,
        'recovery',
      ],
      'redis MSET, capacity'.length,
    );
    for (const load of loads) {
      await runLoad(observed, load, { seconds: warmUpSeconds * scale });
      let peak = 0;
      const measure = async (label: string, rate: { perSecond?: number }): Promise<void> => {
        await observed.waitForPreferredLeaders();
        const observation = await observed.observe(bystanderOptions, () =>
          runLoad(observed, load, { seconds, ...rate }),
        );
        const { usefulPerSecond, cells, recoveryMs } = observation.result;
        peak = Math.max(peak, usefulPerSecond);
        printRow([
          `${load.name}, ${label}`,
          rate.perSecond ?? NaN,
          usefulPerSecond,
          (usefulPerSecond / peak).toFixed(2),
          ...cells,
          ...observation.bystanders.map(({ p99Ms }) => p99Ms),
          ...listImpactCells(observation),
          recoveryMs,
        ]);
        printDetails(observation);
      };
      await measure('capacity', {});
      // Each rate is a multiple of the best throughput so far, in case the first run has underestimated
      // the capacity.
      for (const factor of [1, 2, 3]) await measure(`${factor}x`, { perSecond: factor * peak });
    }
  });
}
