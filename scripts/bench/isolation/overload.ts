/** `--only overload` offers three times the load that a cluster can serve. */
import { printTable } from '../../../src/cli/output.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { selectWorkloads } from '../compare/rounds.js';
import { formatRatios } from '../compare/tables.js';
import { LoadRecorder } from '../load/load-stats.js';
import { driveLoad, OpenLoop, refill, type CallRecorder } from '../load/open-loop.js';
import { median } from '../median.js';
import { readThreadCpuSeconds } from '../process-figures.js';
import { warmUpSeconds } from '../warm-up.js';
import { runWithPinnedLoops } from './cpu-affinity.js';
import { generate } from './fixtures.js';
import { listReservedTags } from './keys.js';
import { defaultShards, ObservedCluster, type Observation } from './observed-cluster.js';
import {
  grpcDeadlineMs,
  overloadLoads,
  type Connector,
  type Load,
  type Variant,
} from './overload-loads.js';
import { impactTitles, listImpactCells, printDetails, startTable } from './report.js';

interface OverloadOptions {
  /** The measured duration of each overload. A measurement of the capacity takes half as long. */
  readonly seconds: number;
  /** How often the capacity and the overload are measured in turn. */
  readonly turns: number;
  /** The factor by which the duration of the warm-up is multiplied. */
  readonly scale: number;
  /** Selects cases; see `selectWorkloads`. */
  readonly steps: readonly string[] | undefined;
  readonly profile: boolean | undefined;
  /** The server of another build. */
  readonly program?: string | undefined;
}

interface OverloadCase extends Variant {
  readonly name: string;
  readonly load: Load;
  readonly shards: number;
}

const overloadFactor = 3;
const connectionCount = 48;
/** The start of an overload is not measured, because the queues fill for longer than one deadline. */
const overloadSkippedSeconds = 2.5;
const capacitySkippedSeconds = 0.5;
/** Single measurements of the capacity differ widely, so each overload uses the median of this many. */
const capacitySamples = 3;
/** The cluster has recovered when its backlog is answered, and writes to all shards are this fast. */
const recoveredMs = 250;
const recoveryTimeoutMs = 120_000;

/** The requests that have ended since the start of a measurement. */
class Outcomes {
  readonly useful = new LoadRecorder();
  readonly rejected = new LoadRecorder();
  /** The successes within the deadline of gRPC calls, also if the load has no deadline. */
  promptCount = 0;
  lateCount = 0;

  record(isSuccess: boolean, startMs: number, deadlineMs: number): void {
    const latencyMs = performance.now() - startMs;
    if (isSuccess && latencyMs < grpcDeadlineMs) this.promptCount++;
    if (latencyMs >= deadlineMs) this.lateCount++;
    else (isSuccess ? this.useful : this.rejected).recordSuccess(startMs);
  }
}

interface RunResult {
  readonly usefulPerSecond: number;
  /** The cells for `runTitles`. */
  readonly cells: readonly number[];
}

const runTitles = [
  'useful/s',
  'in 2 s',
  'useful p99',
  'rejected/s',
  'their p50',
  'too late/s',
  'loops %',
  'generator %',
  'closed',
  'recovery',
];

/** Returns the CPU seconds of the nodes' event loops, and those of the generator's. */
const readLoopSeconds = (pids: readonly number[]): readonly number[] =>
  [pids, [process.pid]].map((each) => readThreadCpuSeconds(each, ({ isMain }) => isMain));

interface Run {
  readonly load: Load;
  readonly connectors: readonly Connector[];
  readonly seconds: number;
  /** The arrivals of an open loop, or undefined for the closed loop that finds the capacity. */
  readonly offered?: { readonly perSecond: number; readonly perWrite: number } | undefined;
}

/** Runs a load, and waits until the cluster has recovered. */
async function runLoad(
  { cluster, pids }: ObservedCluster,
  { load: { deadlineMs, depth }, connectors, seconds, offered }: Run,
): Promise<RunResult> {
  const probes = listReservedTags().map((tag) => Buffer.from(`${tag}probe`));
  let outcomes = new Outcomes();
  const recorder: CallRecorder = {
    recordSuccess: (startMs) => outcomes.record(true, startMs, deadlineMs),
    recordFailure: (startMs) => outcomes.record(false, startMs, deadlineMs),
  };
  const connections = generate(connectionCount / connectors.length, () =>
    connectors.map((connect) => connect(recorder)),
  ).flat();
  const openLoop =
    offered && new OpenLoop(connections, { ...offered, deadlineMs }, recorder, performance.now());
  const advance = (nowMs: number): void =>
    openLoop === undefined ? refill(connections, depth, nowMs) : openLoop.advance(nowMs);
  try {
    await driveLoad(
      advance,
      offered === undefined ? capacitySkippedSeconds : overloadSkippedSeconds,
    );
    const loopsBefore = readLoopSeconds(pids);
    outcomes = new Outcomes();
    await driveLoad(advance, seconds);
    const [endMs, loopsAfter] = [performance.now(), readLoopSeconds(pids)];
    const [useful, rejected] = [outcomes.useful.summarize(), outcomes.rejected.summarize()];
    const toRate = (count: number): number => count / useful.seconds;
    const cells = [
      toRate(useful.operations),
      toRate(outcomes.promptCount),
      useful.p99Us / 1000,
      toRate(rejected.operations),
      rejected.p50Us / 1000,
      toRate(outcomes.lateCount),
      ...loopsAfter.map((after, n) => 100 * toRate(after - (loopsBefore[n] ?? NaN))),
      connections.filter(({ isClosed }) => isClosed).length,
    ];
    await cluster.waitFor('the cluster has recovered', recoveryTimeoutMs, async () => {
      if (connections.some(({ pendingCount }) => pendingCount > 0)) return false;
      const puts = probes.map((key) =>
        cluster.admin.put({ key, value: key }, { timeoutMs: recoveredMs }),
      );
      return (await Promise.allSettled(puts)).every(({ status }) => status === 'fulfilled');
    });
    return {
      usefulPerSecond: toRate(useful.operations),
      cells: [...cells, performance.now() - endMs],
    };
  } finally {
    for (const connection of connections) connection.close();
  }
}

/** One measurement of a case, and the capacity with which it is compared. */
interface Turn extends Observation<RunResult> {
  readonly capacity: number;
}

/** Measures the cases of one load in turn, and returns the turns of each. */
async function measureLoad(
  observed: ObservedCluster,
  load: Load,
  cases: readonly OverloadCase[],
  { seconds, scale, turns }: OverloadOptions,
): Promise<ReadonlyMap<OverloadCase, readonly Turn[]>> {
  const connectors = await load.listConnectors(observed.cluster);
  const run = async (rate: Pick<Run, 'seconds' | 'offered'>): Promise<Observation<RunResult>> => {
    await observed.waitForPreferredLeaders();
    return observed.observe({ groups: [listReservedTags()], keepsKeys: true }, () =>
      runLoad(observed, { load, connectors, ...rate }),
    );
  };
  // The warm-up includes an overload, so that V8 also compiles the refusals.
  const { usefulPerSecond } = (await run({ seconds: warmUpSeconds * scale })).result;
  await run({ seconds: scale, offered: { perSecond: 2 * usefulPerSecond, perWrite: 8 } });
  const printRow = startTable(
    ['load', 'offered/s', ...runTitles, 'bystander p99', ...impactTitles],
    Math.max(...cases.map(({ name }) => name.length)),
  );
  const measure = async (
    name: string,
    offered?: Run['offered'],
  ): Promise<Observation<RunResult>> => {
    const observation = await run({ seconds: offered ? seconds : seconds / 2, offered });
    const waits = observation.bystanders.map(({ p99Ms }) => p99Ms);
    const cells = [...observation.result.cells, ...waits, ...listImpactCells(observation)];
    printRow([name, offered?.perSecond ?? NaN, ...cells]);
    printDetails(observation);
    return observation;
  };
  const results = new Map(cases.map((each): [OverloadCase, Turn[]] => [each, []]));
  await runWithPinnedLoops({ clients: observed.clientPids, nodes: observed.pids }, async () => {
    const capacities: number[] = [];
    for (let turn = 0; turn < turns; turn++) {
      while (capacities.length < capacitySamples + turn)
        capacities.push((await measure('capacity')).result.usefulPerSecond);
      const capacity = median(capacities.slice(-capacitySamples));
      const perSecond = overloadFactor * capacity;
      for (const [{ name, perWrite }, own] of results)
        own.push({ ...(await measure(name, { perSecond, perWrite })), capacity });
    }
  });
  return results;
}

const summaryTitles = [
  'load',
  'capacity/s',
  'kept (spread)',
  'aim',
  "bystanders' errors",
  'lost leases',
  'elections',
];

function summarizeCase({ name, aim }: OverloadCase, turns: readonly Turn[]): string[] {
  const kept = turns.map(({ result, capacity }) => result.usefulPerSecond / capacity);
  const bystanders = turns.flatMap((turn) => turn.bystanders);
  return [
    name,
    median(turns.map(({ capacity }) => capacity)).toFixed(0),
    formatRatios(kept),
    aim === undefined ? '' : `${aim} ${median(kept) >= aim ? 'met' : 'MISSED'}`,
    String(sumBy(bystanders, ({ errors }) => errors.length)),
    String(sumBy(bystanders, ({ lostLeases }) => lostLeases)),
    String(sumBy(turns, ({ elections }) => elections)),
  ];
}

export async function measureOverload(options: OverloadOptions): Promise<void> {
  const layouts = [defaultShards, 1];
  const all = layouts.flatMap((shards) =>
    overloadLoads.flatMap((load) =>
      load.variants.map((variant): OverloadCase => {
        const name = `${load.name} on ${shards} (${variant.perWrite} per write)`;
        return { ...variant, name, load, shards };
      }),
    ),
  );
  const selected = selectWorkloads(all, options.steps?.join(), '--steps');
  console.log('Times are in ms. "on 8" means eight shards.');
  if (options.scale < 1)
    console.log(
      'SHORTENED RUN: a short warm-up understates the capacity, so more seems to be kept.',
    );
  const summary: string[][] = [];
  for (const shards of new Set(selected.map((each) => each.shards)))
    await ObservedCluster.use({ ...options, shards }, async (observed) => {
      for (const load of overloadLoads) {
        const cases = selected.filter((each) => each.load === load && each.shards === shards);
        if (cases.length === 0) continue;
        for (const [each, turns] of await measureLoad(observed, load, cases, options))
          summary.push(summarizeCase(each, turns));
      }
    });
  printTable(summaryTitles, summary);
}
