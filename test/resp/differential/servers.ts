/** Starts the two sides of the differential test: a Quorate cluster, and Redis. */
import { sumMetric } from '../../../scripts/bench/node-metrics.js';
import { parsePort } from '../../../src/testing/ports.js';
import { startCluster } from '../../processes/support/fixture.js';
import { RealRedis } from '../support/real-redis.js';
import { Comparison } from './comparison.js';
import { ConnectionRing } from './connection-ring.js';
import { Connection } from './connection.js';
import type { FinalState } from './final-state.js';
import { checkWaysOut } from './ways-out.js';

export interface ServerOptions {
  readonly redisProgram: string;
  /** The test connects to every node, and uses these connections in turn. */
  readonly nodes: number;
  /** The path of Quorate's entry point. Default: the current build. */
  readonly program?: string;
}

export interface Servers {
  readonly comparison: Comparison;
  /** Returns the number of transactions that Quorate has run in rounds. */
  countTransactions(): Promise<number>;
  /** Returns the number of keys, or of queries for elements, that rounds have read from local replicas. */
  countLocalReads(kind: 'keys' | 'queries'): Promise<number>;
  /** Verifies the replicas every few seconds, so that checks cover many states left by the test cases. */
  startChecks(): Promise<unknown>;
  /** Waits until every group has been checked, turns the checks off, and returns the sum of the differences that the nodes report. */
  countDifferences(): Promise<number>;
  /** Takes a state through every way out, and describes the copies that differ. No case can follow. */
  checkWaysOut(state: FinalState): Promise<readonly string[]>;
  stop(): Promise<void>;
}

export async function startServers({ redisProgram, ...options }: ServerOptions): Promise<Servers> {
  const flags = { 'redis-flush': 'true' };
  const fixture = await startCluster({ ...options, shards: 4, redis: true, flags });
  try {
    // Redis checks the timeouts of blocking commands `hz` times a second.
    const real = await RealRedis.start(['--hz', '100', '--locale-collate', 'C'], redisProgram);
    const ports = fixture.cluster.nodes.map((node) => parsePort(node.redisPlainAddress ?? ''));
    const ours = new ConnectionRing(ports.map((port) => new Connection(port)));
    const theirs = new ConnectionRing([new Connection(real.path)]);
    const stop = (): Promise<void> => {
      for (const each of [ours, theirs, real]) each.close();
      return fixture.stop();
    };
    const countTransactions = (): Promise<number> =>
      sumMetric(fixture.cluster, 'quorate_transaction_jobs_total');
    const countLocalReads: Servers['countLocalReads'] = (kind) =>
      sumMetric(fixture.cluster, `quorate_transaction_local_${kind}_total`);
    const checkEvery = (value: number): Promise<unknown> =>
      fixture.client.changeCluster({ kind: 'setSetting', name: 'checkEveryMs', value });
    const countDifferences = async (): Promise<number> => {
      await fixture.cluster.waitFor('a check of every group', 120_000, async () =>
        (await fixture.cluster.statuses()).some(
          ({ verification }) => verification?.uncheckedGroups === 0,
        ),
      );
      await checkEvery(0);
      return sumMetric(fixture.cluster, 'quorate_replica_differences_total');
    };
    return {
      comparison: new Comparison(ours, theirs),
      startChecks: () => checkEvery(5000),
      countDifferences,
      countTransactions,
      countLocalReads,
      checkWaysOut: (state) => {
        // Idle connections would reach their time limit meanwhile.
        for (const ring of [ours, theirs]) ring.close();
        return checkWaysOut(fixture, redisProgram, state);
      },
      stop,
    };
  } catch (error) {
    await fixture.stop();
    throw error;
  }
}
