/**
 * Compares two variants of Quorate, selected by `npm run bench -- --vs NAME`:
 * - `lean`: the two HTTP/2 implementations.
 * - `tls`: plaintext and TLS.
 * - `rights`: TLS without and with authorization.
 * - A commit: that commit's build and this build.
 *
 * The load and checks are those of the etcd comparison. Both clusters run at once and alternate
 * short rounds, so background load affects them equally.
 */
import { printTable } from '../../../src/cli/output.js';
import type { CommitBuild } from '../../build-commit.js';
import { median } from '../median.js';
import { requirePrograms } from '../required-programs.js';
import {
  measureCase,
  measureBatches,
  warmUpBatches,
  comparisonCases,
  scaleRequestCount,
  formatNumber,
  formatRatios,
  warmUp,
  withStore,
} from './single-key-workloads.js';
import type {
  ComparisonCase,
  ComparisonOptions,
  RoundMeasurement,
} from './single-key-workloads.js';
import {
  startWithNodeHttp2,
  startQuorate,
  startWithAuthorization,
  startWithTls,
} from '../stores/quorate-cluster.js';
import type { ComparedStore } from '../stores/compared-store.js';

interface Variant {
  readonly name: string;
  readonly start: (directory: string) => Promise<ComparedStore>;
}

const variantCases: readonly ComparisonCase[] = [
  ...comparisonCases.filter(({ bodies }) => bodies === 1),
  {
    name: 'get 1000 x 1',
    operation: 'get',
    connections: 1000,
    streams: 1,
    bodies: 1,
    calls: 60_000,
    bar: 1,
  },
];

interface Workload {
  readonly name: string;
  readonly warmUp: (store: ComparedStore, directory: string) => Promise<void>;
  readonly measure: (store: ComparedStore, directory: string) => Promise<RoundMeasurement>;
}

function buildWorkloads(scale: number, withBatches: boolean): readonly Workload[] {
  const calls = variantCases.map((each): Workload => {
    const one = { ...each, calls: scaleRequestCount(each, scale) };
    return {
      name: one.name,
      warmUp: (store, directory) => warmUp(store, one, directory),
      measure: (store, directory) => measureCase(store, one, directory),
    };
  });
  const batches = (['put', 'get'] as const).map((operation): Workload => ({
    name: `Pipeline ${operation}`,
    warmUp: (store) => warmUpBatches(store, operation),
    measure: (store) => measureBatches(store, operation, scale),
  }));
  return withBatches ? [...calls, ...batches] : calls;
}

export const compareHttp2Implementations = (options: ComparisonOptions): Promise<void> =>
  compareVariants(
    { name: 'node', start: startWithNodeHttp2 },
    { name: 'lean', start: startQuorate },
    options,
  );

export const compareTls = (options: ComparisonOptions): Promise<void> =>
  compareVariants(
    { name: 'plain', start: startQuorate },
    { name: 'TLS', start: startWithTls },
    options,
  );

export const compareAuthorization = (options: ComparisonOptions): Promise<void> =>
  compareVariants(
    { name: 'TLS', start: startWithTls },
    { name: 'rights', start: startWithAuthorization },
    options,
  );

export const compareWithCommit = (
  name: string,
  { server }: CommitBuild,
  options: ComparisonOptions,
): Promise<void> =>
  compareVariants(
    {
      name,
      start: (directory) => startQuorate(directory, { program: server, flags: { http2: 'lean' } }),
    },
    { name: 'this build', start: startQuorate },
    { ...options, withBatches: true },
  );

async function compareVariants(
  base: Variant,
  other: Variant,
  {
    turns,
    scale,
    only,
    withBatches = false,
  }: ComparisonOptions & { readonly withBatches?: boolean },
): Promise<void> {
  requirePrograms({ h2load: 'nghttp2-client' });
  const rows: string[][] = [];
  for (const each of buildWorkloads(scale, withBatches).filter(
    ({ name }) => only === undefined || name.includes(only),
  )) {
    const row = formatRow(each.name, await runAlternatingRounds(base, other, each, turns));
    process.stderr.write(`${row.join(' | ')}\n`);
    rows.push(row);
  }
  printTable(
    [
      'case',
      `/s: ${base.name}, ${other.name}`,
      'ratio (spread)',
      'p50 ms',
      'p99 ms',
      'CPU us/op (3 nodes)',
      'ratio (spread)',
    ],
    rows,
  );
}

type RoundResults = readonly [base: RoundMeasurement, other: RoundMeasurement];

function runAlternatingRounds(
  base: Variant,
  other: Variant,
  load: Workload,
  count: number,
): Promise<readonly RoundResults[]> {
  return withStore(base.start, (first, firstFolder) =>
    withStore(other.start, async (second, secondFolder) => {
      await load.warmUp(first, firstFolder);
      await load.warmUp(second, secondFolder);
      const turns: RoundResults[] = [];
      while (turns.length < count)
        turns.push([
          await load.measure(first, firstFolder),
          await load.measure(second, secondFolder),
        ]);
      return turns;
    }),
  );
}

function formatRow(name: string, turns: readonly RoundResults[]): string[] {
  const both = (of: (result: RoundMeasurement) => number, digits: number): string =>
    [turns.map(([base]) => base), turns.map(([, other]) => other)]
      .map((results) => formatNumber(median(results.map(of)), digits))
      .join(', ');
  return [
    name,
    both(({ perSecond }) => perSecond, 0),
    formatRatios(turns.map(([base, other]) => other.perSecond / base.perSecond)),
    both(({ p50Us }) => p50Us / 1000, 2),
    both(({ p99Us }) => p99Us / 1000, 2),
    both(({ cpuUs }) => cpuUs, 0),
    formatRatios(turns.map(([base, other]) => other.cpuUs / base.cpuUs)),
  ];
}
