/**
 * Runs three nodes with default options, and measures the bystanders' latency, event-loop stalls and
 * elections under a load.
 */
import { fork, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { json } from 'node:stream/consumers';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import type { BystanderOptions, BystanderReport } from './bystanders.js';
import type { TurnReport } from './turn-probe.js';

/** These benchmarks use several shards unless they name a number, so that every node leads some. */
export const defaultShards = 8;
const timeoutMs = 120_000;

const locateProgram = (name: string): URL =>
  new URL(`${name}${extname(import.meta.filename)}`, import.meta.url);

export interface Observation<Result> {
  readonly result: Result;
  /** One report for each group of bystanders. */
  readonly bystanders: readonly BystanderReport[];
  /** The longest event-loop turn of each node. */
  readonly turns: readonly TurnReport[];
  /** The increase of the terms, summed over all Raft groups. */
  readonly elections: number;
}

interface ObservedClusterOptions {
  readonly profile: boolean | undefined;
  readonly shards?: number;
  /** The server of another build. */
  readonly program?: string | undefined;
}

export class ObservedCluster {
  readonly cluster: LocalCluster;
  private readonly directory: string;
  private readonly bystanders: ChildProcess = fork(locateProgram('bystanders'));

  private constructor(cluster: LocalCluster, directory: string) {
    this.cluster = cluster;
    this.directory = directory;
  }

  static async use(
    { profile, shards = defaultShards, program }: ObservedClusterOptions,
    measure: (observed: ObservedCluster) => Promise<void>,
  ): Promise<void> {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
    const cluster = await LocalCluster.start({
      nodes: 3,
      shards,
      ...(program !== undefined && { program }),
      directory,
      isTemporary: true,
      basePort: 0,
      redis: true,
      startMsMax: timeoutMs,
      execArguments: [...process.execArgv, '--import', locateProgram('turn-probe').href],
      environment: {
        QUORATE_REDIS_FLUSH: 'true',
        BENCH_TURNS: directory,
        BENCH_PROFILE: profile ? '1' : undefined,
      },
    });
    const observed = new ObservedCluster(cluster, directory);
    try {
      // A leader that the balancer moves would count as an election.
      await cluster.admin.changeCluster({ kind: 'setSetting', name: 'spreadMax', value: 0 });
      await measure(observed);
    } finally {
      observed.bystanders.kill();
      await cluster.stop();
    }
  }

  get pids(): readonly number[] {
    return this.cluster.ids.flatMap((id) => this.cluster.pid(id) ?? []);
  }

  /** The process ids of the load generator and of the bystanders. */
  get clientPids(): readonly number[] {
    return [process.pid, this.bystanders.pid].filter((pid) => pid !== undefined);
  }

  /** Runs `load` beside the bystanders. */
  async observe<Result>(
    options: Omit<BystanderOptions, 'nodes'>,
    load: () => Promise<Result>,
  ): Promise<Observation<Result>> {
    await this.collectTurnReports();
    const termsBefore = await this.sumTerms();
    await this.askBystanders({ ...options, nodes: this.cluster.nodes });
    const result = await load();
    this.cluster.assertRunning();
    const bystanders = await this.askBystanders('stop');
    const elections = (await this.sumTerms()) - termsBefore;
    return { result, bystanders, elections, turns: await this.collectTurnReports() };
  }

  /** Divides the preferred leaders of all shards between the other nodes. */
  async moveLeadersFrom(excluded: number): Promise<void> {
    const { admin, ids } = this.cluster;
    const others = ids.filter((id) => id !== excluded);
    const leaders = (await admin.topology()).shards.map(({ shardId }, n) => ({
      shard: shardId,
      node: others[n % others.length],
    }));
    await admin.changeCluster({ kind: 'setLeaders', leaders });
  }

  /**
   * After an election, leadership moves back to the preferred node. Waiting for that keeps it out of
   * the next load's election count.
   */
  async waitForPreferredLeaders(): Promise<void> {
    const { cluster } = this;
    const topology = await cluster.admin.topology({ timeoutMs });
    await cluster.waitFor('every shard has its preferred leader', timeoutMs, async () => {
      const leaders = await cluster.leaders();
      return topology.shards.every(({ shardId, nodes }) => leaders.get(shardId) === nodes[0]);
    });
  }

  private async askBystanders(options: BystanderOptions | 'stop'): Promise<BystanderReport[]> {
    this.bystanders.send(options);
    const signal = AbortSignal.timeout(timeoutMs);
    return (await once(this.bystanders, 'message', { signal }))[0] as BystanderReport[];
  }

  private collectTurnReports(): Promise<TurnReport[]> {
    const reports = this.pids.map((pid) => json(connect(join(this.directory, `${pid}.socket`))));
    // The probe produced this JSON, so it needs no validation.
    return Promise.all(reports) as Promise<TurnReport[]>;
  }

  private async sumTerms(): Promise<number> {
    const { admin, endpoints } = this.cluster;
    const statuses = await Promise.all(endpoints.map((at) => admin.status(at, { timeoutMs })));
    const terms = new Map<number, number>();
    for (const { groupId, term } of statuses.flatMap(({ groups }) => groups))
      terms.set(groupId, Math.max(term, terms.get(groupId) ?? 0));
    return [...terms.values()].reduce((sum, term) => sum + term, 0);
  }
}
