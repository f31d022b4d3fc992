/**
 * `--only points` measures what restore points cost puts of new keys. Two equal clusters take turns.
 * One runs `quorate backup run --point-every 10s`. The other never has a schedule, and so no key journal.
 *
 * A point stores the writes of the interval before it. One interval of unmeasured load therefore
 * precedes each round, and the points of a round are as large as those of a load that never ends.
 */
import {
  measureSides,
  RatioTable,
  type Pair,
  type RoundMeasurement,
  type RoundOptions,
  type Side,
  type Workload,
} from '../compare/rounds.js';
import { limitDuration } from '../load/key-space.js';
import type { LoadStats } from '../load/load-stats.js';
import { median } from '../median.js';
import { sumCpuSeconds } from '../process-figures.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { runPuts, startQuorate } from '../stores/quorate-cluster.js';
import {
  choosePointTiming,
  findLongestGapSeconds,
  readPointHeaders,
  withLocation,
  withPoints,
  type PointTiming,
} from './point-schedule.js';

const shards = 8;
const requestsPerConnection = 4;
const rateTarget = 0.85;

/** Puts new keys into one cluster, and observes the CPU time that the other one uses meanwhile. */
class Inserts implements Workload<ComparedStore> {
  readonly name = `put 64 x ${requestsPerConnection}`;
  readonly codePath = 'put';
  /** The resting cluster has used this share of a core during each run. */
  readonly restingShares: number[] = [];
  private readonly resting: ComparedStore;
  private readonly timing: PointTiming;
  private insertedKeys = 0;

  constructor(resting: ComparedStore, timing: PointTiming) {
    this.resting = resting;
    this.timing = timing;
  }

  async reset(store: ComparedStore, seconds: number): Promise<void> {
    await this.insertKeys(store, Math.min(seconds, this.timing.intervalSeconds));
  }

  async run(store: ComparedStore, seconds: number): Promise<LoadStats> {
    const cpuSecondsBefore = sumCpuSeconds(this.resting.pids);
    const stats = await this.insertKeys(store, seconds);
    this.restingShares.push((sumCpuSeconds(this.resting.pids) - cpuSecondsBefore) / stats.seconds);
    return stats;
  }

  private insertKeys({ addresses }: ComparedStore, seconds: number): Promise<LoadStats> {
    const nextKey = limitDuration(() => this.insertedKeys++, seconds);
    return runPuts(addresses, requestsPerConnection, nextKey);
  }
}

interface InsertSide extends Side<ComparedStore> {
  readonly load: Inserts;
}

function printRatios(table: RatioTable, measured: InsertSide, base: InsertSide): void {
  const listPairs = (read: (round: RoundMeasurement) => number): Pair[] => {
    const baseFigures = base.results.map(read);
    return measured.results.map((own, n) => ({ measured: read(own), base: baseFigures[n] ?? NaN }));
  };
  const comparedWith = 'no points';
  table.add(
    { name: `${measured.load.name} with points`, comparedWith, unit: '/s', target: rateTarget },
    listPairs(({ perSecond }) => perSecond),
  );
  table.add(
    { name: 'p99 latency', comparedWith, unit: 'ms' },
    listPairs(({ p99Us }) => p99Us / 1000),
  );
  // A cut delays only the requests in flight, which are too few to show in the p99 of a closed loop.
  table.add(
    { name: 'slowest put', comparedWith, unit: 'ms' },
    listPairs(({ maxUs = NaN }) => maxUs / 1000),
  );
  table.add(
    { name: '1,000 puts, including backup run', comparedWith, unit: 'ms CPU' },
    listPairs(({ cpuUs }) => cpuUs),
  );
  table.print();
}

async function compareClusters(
  [withJournal, plain]: readonly [ComparedStore, ComparedStore],
  timing: PointTiming,
  options: RoundOptions,
): Promise<void> {
  const { turns, scale } = options;
  const table = new RatioTable(
    { ...options, seconds: timing.roundSeconds },
    `${shards} shards, a point every ${timing.intervalSeconds} s`,
  );
  const base: InsertSide = { system: plain, load: new Inserts(withJournal, timing), results: [] };
  const measured: InsertSide = {
    system: withJournal,
    load: new Inserts(plain, timing),
    results: [],
  };
  // `measureSides` scales the duration of a round, which `choosePointTiming` has done already.
  await measureSides([base, measured], { turns, scale, seconds: timing.roundSeconds / scale });
  printRatios(table, measured, base);
  const formatResting = ({ load }: InsertSide): string =>
    (100 * median(load.restingShares.slice(-turns))).toFixed(1);
  console.log(
    `During the other's rounds, the cluster with points used ${formatResting(base)} % of a core, ` +
      `and the one without ${formatResting(measured)} %.`,
  );
}

/** Prints how regular the points were, because a point that fails costs less than one that is stored. */
async function printPoints(location: string, { intervalSeconds }: PointTiming): Promise<void> {
  const points = await readPointHeaders(location);
  const gapSeconds = findLongestGapSeconds(points, Date.now());
  const records = Math.max(...points.map(({ written }) => written));
  console.log(
    `${points.length} points of up to ${records.toLocaleString('en')} records were stored, at most ${gapSeconds.toFixed(1)} s apart.`,
  );
  if (gapSeconds >= 1.5 * intervalSeconds)
    console.log(
      'MISSED: some points were late or have failed, so the ratios understate their cost.',
    );
}

export function measurePointCost(options: RoundOptions): Promise<void> {
  const timing = choosePointTiming(options);
  const start = (directory: string): Promise<ComparedStore> => startQuorate(directory, { shards });
  return withLocation((location) =>
    withSystem(start, (plain) =>
      withSystem(start, (store) =>
        withPoints(store.addresses, location, timing, async ({ pid }) => {
          await compareClusters([{ ...store, pids: [...store.pids, pid] }, plain], timing, options);
          await printPoints(location, timing);
        }),
      ),
    ),
  );
}
