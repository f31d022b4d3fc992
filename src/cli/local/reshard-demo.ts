/**
 * Implements `quorate demo --reshard`. The cluster grows from three nodes to five and from four
 * shards to eight under load, and a leader is killed during the migration. The demo fails if a
 * request fails or a record is lost.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { MigrationInfo } from '../../../proto/messages.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { sumBy } from '../../runtime/collections.js';
import { countSlots } from '../../slots/slot-spans.js';
import {
  createProgressBar,
  loadWithProgress,
  verifyStoredRecords,
  readSampleRecords,
  restartAndCatchUp,
  findSampleFile,
  printStep,
} from './demo-steps.js';
import type { LocalCluster } from '../../testing/local-cluster.js';
import { formatCount, printTable, Unhealthy } from '../output.js';
import { fetchAllStatuses, printStatus } from '../cluster/status-command.js';
import { paint } from '../terminal.js';

const addedNodeCount = 2;
const addedShardCount = 4;
const workerCount = 16;
/** The demo kills a leader when this fraction of the slots has moved. */
const killLeaderAtMovedFraction = 0.3;
const pollIntervalMs = 100;
const migrationTimeoutMs = 300_000;

export async function runReshardDemo(cluster: LocalCluster, client: QuorateClient): Promise<void> {
  const file = findSampleFile();
  const records = readSampleRecords(file);
  printStep(`loading ${records.size} records (Debian package descriptions)`);
  await loadWithProgress(client, file, records.size);
  printStep(`${workerCount} clients start to read and write, until the end`);
  const load = new BackgroundLoad(client, [...records.keys()]);
  let killed: number;
  try {
    printStep(`adding ${addedNodeCount} nodes and ${addedShardCount} shards`);
    await growCluster(cluster, client);
    const ids = await startRebalance(client);
    killed = await watchMigrationsAndKillLeader(cluster, client, ids);
    await printMigrationReport(client, ids);
  } finally {
    await load.stop();
  }
  load.printSummaryAndCheckFailures();
  printStep(`starting node ${killed} again`);
  await restartAndCatchUp(cluster, killed, 1);
  printStep('reading everything (linearizable)');
  await verifyStoredRecords(client, records);
  await load.verifyCounters();
  console.log('');
  printStatus(await fetchAllStatuses(client, cluster.endpoints, 2000));
  console.log(
    `\n${paint.green('nothing lost, no request failed')}: ${records.size} records read back, ` +
      `${formatCount(load.increments)} increments counted exactly once`,
  );
}

/** Generates background load: each worker reads sample records and increments its own counters. */
class BackgroundLoad {
  requests = 0;
  increments = 0;
  private readonly client: QuorateClient;
  private readonly keys: readonly string[];
  private readonly expectedCounterValues = new Map<string, number>();
  private readonly failures: string[] = [];
  private readonly workersDone: Promise<void[]>;
  private readonly startedMs = performance.now();
  private slowestRequestMs = 0;
  private stopped = false;

  constructor(client: QuorateClient, keys: readonly string[]) {
    this.client = client;
    this.keys = keys;
    this.workersDone = Promise.all(
      Array.from({ length: workerCount }, (_, n) => this.runWorker(n)),
    );
  }

  async stop(): Promise<void> {
    this.stopped = true;
    await this.workersDone;
  }

  printSummaryAndCheckFailures(): void {
    const seconds = (performance.now() - this.startedMs) / 1000;
    console.log(
      `   meanwhile: ${formatCount(this.requests)} requests in ${seconds.toFixed(1)} s, ` +
        `${this.failures.length} failed, the slowest took ${Math.round(this.slowestRequestMs)} ms`,
    );
    if (this.failures.length > 0)
      throw new Unhealthy(
        `${this.failures.length} requests failed, the first: ${this.failures[0]}`,
      );
  }

  /** Checks that each counter equals the number of its acknowledged increments. */
  async verifyCounters(): Promise<void> {
    for (const [key, count] of this.expectedCounterValues) {
      const { kv } = await this.client.get({ key: Buffer.from(key) });
      const found = Buffer.from(kv?.value ?? '').toString();
      if (found !== String(count))
        throw new Unhealthy(
          `${key} is ${found || 'missing'}, ${count} increments were acknowledged`,
        );
    }
  }

  private async runWorker(worker: number): Promise<void> {
    for (let n = 0; !this.stopped; n++) {
      const counter = `demo:counter:${worker}:${n % 8}`;
      const record = this.keys[(worker * 131 + n * 17) % this.keys.length] ?? '';
      await this.measureRequest(async () => {
        await this.client.increment({ key: Buffer.from(counter), delta: 1 });
        this.increments++;
        this.expectedCounterValues.set(counter, (this.expectedCounterValues.get(counter) ?? 0) + 1);
      });
      await this.measureRequest(async () => {
        const { kv } = await this.client.get({ key: Buffer.from(record) });
        if (!kv) this.failures.push(`${record} was not found`);
      });
    }
  }

  private async measureRequest(request: () => Promise<void>): Promise<void> {
    const startedMs = performance.now();
    try {
      await request();
    } catch (error) {
      this.failures.push(String(error));
    }
    this.requests++;
    this.slowestRequestMs = Math.max(this.slowestRequestMs, performance.now() - startedMs);
  }
}

async function growCluster(cluster: LocalCluster, client: QuorateClient): Promise<void> {
  for (let n = 0; n < addedNodeCount; n++) {
    const { node } = await cluster.addNode();
    await cluster.waitFor(`node ${node} in the cluster`, 60_000, async () => {
      const { nodes } = await client.topology();
      const joined = nodes.some(({ nodeId, state }) => nodeId === node && state === 'up');
      return joined && (await cluster.status(node)) !== undefined;
    });
    console.log(`   node ${node} has joined`);
  }
  for (let n = 0; n < addedShardCount; n++) {
    const { issued } = await client.changeCluster({ kind: 'createShard', replication: 3 });
    const { shard = 0 } = JSON.parse(issued) as { shard?: number };
    await cluster.waitFor(
      `a leader of shard ${shard}`,
      60_000,
      async () => (await cluster.leader(shard)) !== undefined,
    );
    console.log(`   shard ${shard} has a leader but no slots yet`);
  }
}

/** Prints the rebalance plan, starts its migrations, and returns their ids. */
async function startRebalance(client: QuorateClient): Promise<readonly number[]> {
  const { moves, version } = await client.planRebalance({ weights: [], thresholdPercent: 2 });
  printStep('rebalancing: each shard gets an eighth of the slots');
  printTable(
    ['from shard', 'to shard', 'slots'],
    moves.map(({ source, target, slots }) => [
      String(source),
      String(target),
      formatCount(countSlots(slots)),
    ]),
  );
  const command = {
    kind: 'startMigrations',
    moves: moves.map(({ source, target, slots }) => ({
      source,
      target,
      slots: slots.map(({ first, last }) => ({ first, last })),
    })),
  };
  const { issued } = await client.changeCluster(command, { ifVersion: version });
  return (JSON.parse(issued) as { migrations?: number[] }).migrations ?? [];
}

/**
 * Shows the progress of the migrations, and kills a leader while they run. Returns the killed node.
 */
async function watchMigrationsAndKillLeader(
  cluster: LocalCluster,
  client: QuorateClient,
  ids: readonly number[],
): Promise<number> {
  const total = sumBy(await fetchMigrations(client, ids), ({ slotCount }) => slotCount);
  const shown = createProgressBar(total, 'slots moved');
  const endMs = performance.now() + migrationTimeoutMs;
  let killed = 0;
  for (;;) {
    const now = await fetchMigrations(client, ids);
    const moved = sumBy(now, (each) => each.moved);
    shown.update(moved);
    const open = now.filter(({ state }) => !isFinalState(state));
    const [first] = open;
    if (first === undefined) break;
    if (performance.now() > endMs) throw new Unhealthy('the rebalance did not end in time');
    if (killed === 0 && moved >= total * killLeaderAtMovedFraction) {
      killed = (await cluster.leader(first.source)) ?? 0;
      if (killed > 0) await cluster.kill(killed);
    }
    await sleep(pollIntervalMs);
  }
  shown.stop();
  console.log(
    `   ${formatCount(total)} slots moved; meanwhile node ${killed}, a leader, was killed with SIGKILL`,
  );
  return killed;
}

async function printMigrationReport(client: QuorateClient, ids: readonly number[]): Promise<void> {
  const all = await fetchMigrations(client, ids);
  const bad = all.find(({ state }) => state !== 'done');
  if (bad !== undefined)
    throw new Unhealthy(`migration ${bad.migrationId} is ${bad.state}: ${bad.reason}`);
  printTable(
    ['migration', 'from', 'to', 'slots', 'keys', 'longest freeze'],
    all.map(({ migrationId, source, target, moved, keys, freezeMsMax }) => [
      String(migrationId),
      `shard ${source}`,
      `shard ${target}`,
      formatCount(moved),
      formatCount(keys),
      `${freezeMsMax} ms`,
    ]),
  );
}

async function fetchMigrations(
  client: QuorateClient,
  ids: readonly number[],
): Promise<readonly MigrationInfo[]> {
  for (;;) {
    try {
      const { migrations: all } = await client.topology();
      return all.filter(({ migrationId }) => ids.includes(migrationId));
    } catch (error) {
      // Retry, because the request may have gone to the killed node.
      if (!(error instanceof KvError)) throw error;
    }
  }
}

function isFinalState(state: string): boolean {
  return state === 'done' || state === 'failed' || state === 'cancelled';
}
