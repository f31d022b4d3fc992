/**
 * `--only history` measures what the watch history on disk costs puts of random new keys, beside etcd.
 * With `--vs COMMIT`, the build of that commit takes part too.
 *
 * A short run cannot fill a history of gigabytes, so two clusters show its two costs. One has a small
 * limit and trims all the time, and the other keeps every record, which RocksDB has to compact. A full
 * history has both costs.
 */
import { MiB } from '../../../src/runtime/bytes.js';
import { RatioTable, scaleCount, type RoundOptions } from '../compare/rounds.js';
import { limitDuration, valueBytes, type KeySource } from '../load/key-space.js';
import { runUnaryLoad } from '../load/unary-load.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { requireEtcd, startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate } from '../stores/quorate-cluster.js';

const trimmedHistoryMib = 16;
/** Compaction is the largest cost of the history, and would not begin in a short run with larger memtables. */
const flags = { 'engine-memory-mib': '128' };
/** Unmeasured load precedes each round, because the thread that trims ends while other clusters have their turns. */
const leadInSeconds = 1;
const backgroundWorkTimeoutMs = 3000;

/** The result of one round. The CPU time is that of all threads of the three nodes, for 1,000 puts. */
type Round = Readonly<Record<'/s' | 'ms CPU', number>>;

interface Contender {
  readonly name: string;
  readonly start: (directory: string) => Promise<ComparedStore>;
}

/** Puts new keys at the leader of a running cluster, from 64 connections with 4 requests in flight on each. */
class Inserter {
  readonly rounds: Round[] = [];
  private readonly store: ComparedStore;
  private insertedKeys = 0;

  constructor(store: ComparedStore) {
    this.store = store;
  }

  async warmUp(keys: number): Promise<void> {
    await this.insertKeys(() => (this.insertedKeys < keys ? this.insertedKeys++ : undefined));
  }

  async measureRound(seconds: number): Promise<void> {
    const nextKey: KeySource = () => this.insertedKeys++;
    await this.insertKeys(limitDuration(nextKey, leadInSeconds));
    this.rounds.push(await this.insertKeys(limitDuration(nextKey, seconds)));
  }

  private async insertKeys(nextKey: KeySource): Promise<Round> {
    const { pids, addresses, putPath: path, encodePutRequest: encodeRequest } = this.store;
    const cpuSecondsBefore = sumCpuSeconds(pids);
    const load = { path, encodeRequest, nextKey, connections: 64, streams: 4 };
    const { failures, operations, seconds } = await runUnaryLoad({
      ...load,
      operation: 'put',
      addresses: addresses.slice(0, 1),
    });
    if (failures > 0) throw new Error(`${failures} puts have failed`);
    await waitUntilIdle(pids, backgroundWorkTimeoutMs);
    const cpuMs = (sumCpuSeconds(pids) - cpuSecondsBefore) * 1000;
    return { '/s': operations / seconds, 'ms CPU': (cpuMs * 1000) / operations };
  }
}

/** Starts the contenders one after another, and runs `use` while all of them are up. */
function withInserters(
  [next, ...rest]: readonly Contender[],
  use: (inserters: ReadonlyMap<Contender, Inserter>) => Promise<void>,
  started = new Map<Contender, Inserter>(),
): Promise<void> {
  if (next === undefined) return use(started);
  return withSystem(next.start, (store) =>
    withInserters(rest, use, started.set(next, new Inserter(store))),
  );
}

const defineRetention = (name: string, rules: string): Contender => ({
  name,
  start: (directory) => startQuorate(directory, { flags: { ...flags, 'watch-retain': rules } }),
});

export function measureHistoryCost(
  options: RoundOptions,
  commit?: { readonly name: string; readonly program: string },
): Promise<void> {
  requireEtcd();
  const limitMib = scaleCount(trimmedHistoryMib, options);
  const off = defineRetention('history off', 'off');
  const trimming = defineRetention('history being trimmed', `=2h,${limitMib}`);
  const growing = defineRetention('history growing', '=2h,4096');
  const comparisons: (readonly [measured: Contender, base: Contender, rateTarget?: number])[] = [
    [trimming, off, 0.9],
    [growing, off, 0.9],
    [trimming, { name: 'etcd', start: startEtcd }],
  ];
  if (commit !== undefined) {
    const { name, program } = commit;
    const base: Contender = {
      name,
      start: (directory) => startQuorate(directory, { program, flags }),
    };
    comparisons.push([off, base], [trimming, base, 0.8], [growing, base, 0.8]);
  }
  const contenders = new Set(comparisons.flatMap(([measured, base]) => [measured, base]));
  const table = new RatioTable(options);
  return withInserters([...contenders], async (inserters) => {
    const order = [...inserters.values()];
    // The values of the warm-up alone fill the small history, so trimming runs in every round.
    for (const inserter of order) await inserter.warmUp((limitMib * MiB) / valueBytes);
    for (let turn = 0; turn < options.turns; turn++, order.reverse())
      for (const inserter of order) await inserter.measureRound(options.seconds);
    for (const unit of ['/s', 'ms CPU'] as const)
      for (const [measured, base, rateTarget] of comparisons) {
        const [own = [], other = []] = [measured, base].map((each) => inserters.get(each)?.rounds);
        const [what, target] = unit === '/s' ? ['puts', rateTarget] : ['1,000 puts', undefined];
        table.add(
          { name: `${what}, ${measured.name}`, comparedWith: base.name, unit, target },
          own.map((round, n) => ({ measured: round[unit], base: other[n]?.[unit] ?? NaN })),
        );
      }
    table.print();
  });
}
