/** Compares one shard with sixteen, whose leaders spread the same load over all three nodes. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { generateLoad } from '../load/load-process.js';
import { median } from '../median.js';
import { warmUpSeconds } from '../warm-up.js';

export interface ShardCountOptions {
  readonly seconds: number;
  /** Number of measurement rounds. The median is reported. */
  readonly turns: number;
}

const comparedShardCounts = [1, 16] as const;
const loadDefaults = {
  connections: 64,
  streams: 16,
  batch: 1,
  keys: 100_000,
  valueBytes: 256,
} as const;
const measuredOperations = ['put', 'get'] as const;

/** Returns the put rate, and then the get rate on the written keys, in operations per second. */
async function runRound(shards: number, seconds: number): Promise<readonly number[]> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-shards-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({ nodes: 3, shards, directory, basePort: 0, flags });
  try {
    const rates: number[] = [];
    for (const operation of measuredOperations) {
      const spec = { ...loadDefaults, operation, endpoints: cluster.endpoints, operationsMax: 0 };
      await generateLoad({ ...spec, seconds: warmUpSeconds });
      const result = await generateLoad({ ...spec, seconds });
      rates.push(result.operations / result.seconds);
    }
    return rates;
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Runs the shard count benchmark and prints the results. */
export async function measureShardCounts({ seconds, turns }: ShardCountOptions): Promise<void> {
  const rates = comparedShardCounts.map((): (readonly number[])[] => []);
  for (let n = 0; n < turns; n++)
    for (const [at, count] of comparedShardCounts.entries())
      rates[at]?.push(await runRound(count, seconds));
  const rows = measuredOperations.map((operation, at) => {
    const [one = Number.NaN, many = Number.NaN] = rates.map((all) =>
      median(all.map((each) => each[at] ?? Number.NaN)),
    );
    const shown = [one, many].map((rate) => Math.round(rate).toLocaleString('en'));
    return [`${operation} 64 x 16, all nodes`, ...shown, (many / one).toFixed(2)];
  });
  printTable(['case', ...comparedShardCounts.map((count) => `${count} shards /s`), 'ratio'], rows);
}
