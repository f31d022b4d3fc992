/**
 * Measures the cost of each read level, with gets sent either to the leader alone or to all three
 * nodes.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { ReadLevel } from '../../../proto/messages.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { QuorateClient, SessionToken } from '../../../src/client/index.js';
import { generateLoad } from '../load/load-process.js';
import { median } from '../median.js';
import { readCpuSeconds } from '../process-figures.js';

export interface ReadLevelOptions {
  readonly seconds: number;
  /** Number of measurement rounds. The median is reported. */
  readonly turns: number;
}

const readLevels = [
  { name: 'linearizable', level: ReadLevel.LINEARIZABLE },
  { name: 'lease', level: ReadLevel.LEASE },
  { name: 'at least (with a token)', level: ReadLevel.AT_LEAST },
  { name: 'stale (5 s)', level: ReadLevel.STALE },
] as const;

interface Measurement {
  /** Throughput in gets per second. */
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** CPU time per get in microseconds, summed over all nodes. */
  readonly cpuUs: number;
}

const loadDefaults = {
  connections: 64,
  streams: 1,
  batch: 1,
  keys: 100_000,
  valueBytes: 256,
} as const;

/** Writes one key and returns the resulting session token. */
async function obtainSessionToken(endpoints: readonly string[]): Promise<string> {
  const client = new QuorateClient({ endpoints });
  const token = new SessionToken();
  try {
    await client.put({ key: Buffer.from('key-000000000000'), value: Buffer.alloc(256) }, { token });
    return token.toString();
  } finally {
    client.close();
  }
}

async function runRound(
  cluster: LocalCluster,
  { endpoints, level, seconds }: { endpoints: readonly string[]; level: number; seconds: number },
): Promise<Measurement> {
  const cpu = (): number =>
    cluster.nodes.reduce((sum, { node }) => sum + readCpuSeconds(cluster.pid(node)), 0);
  const before = cpu();
  const token = level === ReadLevel.AT_LEAST ? { token: await obtainSessionToken(endpoints) } : {};
  const spec = { ...loadDefaults, ...token, endpoints, level, seconds, operationsMax: 0 };
  const {
    operations,
    seconds: took,
    p50Us,
    p99Us,
  } = await generateLoad({ ...spec, operation: 'get' });
  const cpuUs = ((cpu() - before) * 1e6) / Math.max(1, operations);
  return { perSecond: operations / took, p50Ms: p50Us / 1000, p99Ms: p99Us / 1000, cpuUs };
}

/** Runs the read level benchmark and prints the results. */
export async function measureReadLevels({ seconds, turns }: ReadLevelOptions): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-levels-'));
  const flags = { 'log-level': 'warn', leases: 'true' };
  const cluster = await LocalCluster.start({ nodes: 3, directory, basePort: 0, flags });
  try {
    const leader = cluster.node((await cluster.leader(1)) ?? 1).clientAddress;
    const filling = { ...loadDefaults, endpoints: [leader], streams: 16, seconds: 120 } as const;
    await generateLoad({ ...filling, operation: 'put', operationsMax: loadDefaults.keys });
    const cases = readLevels.flatMap((level) => [
      { ...level, asked: 'the leader', endpoints: [leader], figures: new Array<Measurement>() },
      {
        ...level,
        asked: 'all nodes in turn',
        endpoints: cluster.endpoints,
        figures: new Array<Measurement>(),
      },
    ]);
    // Interleave the cases so that background load affects all equally. The first round is a
    // warm-up.
    for (const each of cases) await runRound(cluster, { ...each, seconds });
    for (let n = 0; n < turns; n++)
      for (const each of cases) each.figures.push(await runRound(cluster, { ...each, seconds }));
    const rows = cases.map(({ name, asked, figures }) => {
      const of = (read: (figure: Measurement) => number): number => median(figures.map(read));
      return [
        name,
        asked,
        Math.round(of((f) => f.perSecond)).toLocaleString('en'),
        of((f) => f.p50Ms).toFixed(1),
        of((f) => f.p99Ms).toFixed(1),
        of((f) => f.cpuUs).toFixed(0),
      ];
    });
    printTable(['get 64 x 1', 'asked of', '/s', 'p50 ms', 'p99 ms', 'CPU us/op (3 nodes)'], rows);
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
