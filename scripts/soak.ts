/**
 * `npm run soak -- --minutes 60` looks for leaks in a cluster under full load. The data set is
 * bounded, so no resource of a node or client may grow indefinitely. The run fails if a metric
 * still rises in its last third, if writes leak heap objects, or if an operation fails.
 */
import { fork, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command, InvalidArgumentError, Option } from 'commander';
import { LocalCluster } from '../src/testing/local-cluster.js';
import { printTable } from '../src/cli/output.js';
import { QuorateClient } from '../src/client/index.js';
import { cpuCostColumns, listCpuCosts, subtractWork, type Work } from './soak/cpu-costs.js';
import { evaluateMetrics, sampleClients, sampleNode, type MetricSample } from './soak/figures.js';
import {
  buildHeapSnapshotFlags,
  findLeakingClasses,
  captureHeapCensus,
  type HeapCensus,
  type ClassGrowth,
} from './soak/heap-census.js';
import type { LoadReport, ControlMessage, WorkerOptions } from './soak/load-worker.js';

/**
 * Server flags that keep log files and caches small, so that they stop growing long before the last
 * third of the run, in which growth counts as a leak.
 */
const serverFlags = {
  'log-level': 'warn',
  'segment-mib': '1',
  'log-kept-mib': '2',
  'engine-memory-mib': '32',
  'disk-reserve-mib': '64',
};
/**
 * Native memory can fall by 50 MiB at a major garbage collection, and then climbs back until the next
 * one. These are up to five minutes apart on a slow machine, so the last third of a run must be longer
 * than that. Otherwise one such climb looks like a leak.
 */
const defaultMinutes = 25;
const clientProcessName = 'clients';
/**
 * Number of times per run that the load deletes its accumulated `grown/` keys. This is twice per
 * window of the trend analysis in soak/trend.ts.
 */
const keyCleanupsPerRun = 24;
const migrationsPerRun = 6;
const slotsPerMigration = 256;
/**
 * Fraction of the run after which live heap objects are first counted. By then, caches and sessions
 * have filled up.
 */
const firstHeapSnapshotRunFraction = 0.45;
const migrationTimeoutMs = 120_000;
const pauseTimeoutMs = 60_000;
/**
 * Minimum number of writes between the two heap object counts for their comparison to be
 * meaningful.
 */
const writesBetweenSnapshotsMin = 1000;

class SoakTest {
  private readonly cluster: LocalCluster;
  private readonly loadWorker: ChildProcess;
  private readonly client: QuorateClient;
  private readonly heapSnapshotDirectory: string;
  private readonly samplesByProcess = new Map<string, MetricSample[]>();
  /** The work between each two samples, which leaves out the pauses. */
  private readonly intervals: Work[] = [];
  private readonly problems: string[] = [];
  private latestLoadReport: LoadReport | undefined;
  private isPaused = false;

  constructor(cluster: LocalCluster, folder: string, runMs: number) {
    this.cluster = cluster;
    this.heapSnapshotDirectory = folder;
    const { endpoints } = cluster;
    this.client = new QuorateClient({ endpoints, timeoutMs: 20_000 });
    const options: WorkerOptions = {
      endpoints,
      redisAddress: cluster.node(1).redisPlainAddress ?? '',
      cycleMs: runMs / keyCleanupsPerRun,
    };
    const program = join(import.meta.dirname, `soak/load-worker${extname(import.meta.filename)}`);
    this.loadWorker = fork(program, [JSON.stringify(options)], {
      execArgv: [...process.execArgv, ...buildHeapSnapshotFlags(folder)],
    });
    this.loadWorker.on('message', (report: LoadReport) => {
      this.latestLoadReport = report;
      if (!this.isPaused) this.recordSample(clientProcessName, sampleClients(report));
    });
  }

  /**
   * Runs the soak test and returns the problems found. The time spent on heap snapshots does not
   * count towards `runMs`.
   */
  async run(runMs: number): Promise<readonly string[]> {
    await this.sampleAndMigrate(firstHeapSnapshotRunFraction * runMs, runMs / migrationsPerRun);
    const before = await this.pauseAndCountObjects();
    await this.resume();
    await this.sampleAndMigrate(
      (1 - firstHeapSnapshotRunFraction) * runMs,
      runMs / migrationsPerRun,
    );
    // The load stays paused, because a sample of idle clients would hide their growth.
    const after = await this.pauseAndCountObjects();
    this.sendToLoadWorker('stop');
    await once(this.loadWorker, 'exit');
    this.reportLeaksAndFailures(before, after);
    return this.problems;
  }

  close(): void {
    this.loadWorker.kill('SIGKILL');
    this.client.close();
  }

  private async sampleAndMigrate(ms: number, migrateEveryMs: number): Promise<void> {
    const startedMs = performance.now();
    let migrated = 0;
    let moving = Promise.resolve();
    let previous: Work | undefined;
    for (let nowMs = startedMs; nowMs < startedMs + ms; nowMs = performance.now()) {
      if (nowMs - startedMs > (migrated + 0.5) * migrateEveryMs) {
        migrated++;
        moving = moving.then(() => this.migrateSlots());
        // The promise is awaited below; this only prevents an unhandled rejection.
        moving.catch(() => undefined);
      }
      await sleep(1000);
      this.cluster.assertRunning();
      const total = await this.sampleNodes();
      if (previous !== undefined) this.intervals.push(subtractWork(total, previous));
      previous = total;
    }
    await moving;
  }

  private async sampleNodes(): Promise<Work> {
    let nodeCpuSeconds = 0;
    for (const node of this.cluster.nodes) {
      const sample = await sampleNode(node);
      this.recordSample(`node ${node.node}`, sample);
      nodeCpuSeconds += sample.cpuSeconds;
    }
    const { operations = 0, cpuSeconds: clientCpuSeconds = 0 } = this.latestLoadReport ?? {};
    return { seconds: performance.now() / 1000, operations, nodeCpuSeconds, clientCpuSeconds };
  }

  private recordSample(name: string, sample: MetricSample): void {
    const known = this.samplesByProcess.get(name);
    if (known === undefined) this.samplesByProcess.set(name, [sample]);
    else known.push(sample);
  }

  private sendToLoadWorker(order: ControlMessage): void {
    this.loadWorker.send(order);
  }

  /**
   * Pauses the load and counts the heap objects of every process. With no request in flight, only
   * retained objects are counted.
   */
  private async pauseAndCountObjects(): Promise<{
    writes: number;
    heaps: ReadonlyMap<string, HeapCensus>;
  }> {
    this.isPaused = true;
    this.sendToLoadWorker('pause');
    const deadline = performance.now() + pauseTimeoutMs;
    while (this.latestLoadReport?.isPaused !== true) {
      if (performance.now() > deadline) throw new Error('the clients did not stop in time');
      await sleep(100);
    }
    const heaps = new Map<string, HeapCensus>();
    const pids = this.cluster.nodes.map(
      ({ node }) => [`node ${node}`, this.cluster.pid(node)] as const,
    );
    for (const [name, pid = 0] of [...pids, [clientProcessName, this.loadWorker.pid] as const])
      heaps.set(name, await captureHeapCensus(pid, this.heapSnapshotDirectory));
    return { writes: this.latestLoadReport.writes, heaps };
  }

  private async resume(): Promise<void> {
    await this.cluster.waitUntilReady(pauseTimeoutMs);
    this.sendToLoadWorker('resume');
    this.isPaused = false;
  }

  /**
   * Migrates a range of slots back or forth between shards 1 and 2, and waits for the migration to
   * end.
   */
  private async migrateSlots(): Promise<void> {
    const { slots, migrations: earlier } = await this.client.topology();
    const source = slots.find(({ first }) => first === 0)?.shardId ?? 1;
    const target = source === 1 ? 2 : 1;
    const moves = [{ source, target, slots: [{ first: 0, last: slotsPerMigration - 1 }] }];
    // An error does not prove that the migration failed to start: if the first reply is lost, the
    // retry is rejected. So the loop below looks for the migration in the topology.
    const refusal = await this.client.changeCluster({ kind: 'startMigrations', moves }).then(
      () => '',
      (error: unknown) => String(error),
    );
    const deadline = performance.now() + migrationTimeoutMs;
    while (performance.now() < deadline) {
      await sleep(500);
      const { migrations: known } = await this.client.topology();
      const begun = known.find(
        ({ migrationId }) => !earlier.some((each) => each.migrationId === migrationId),
      );
      if (begun === undefined || begun.endedMs === 0) continue;
      if (begun.state !== 'done') this.problems.push(`a migration ${begun.state}: ${begun.reason}`);
      return;
    }
    this.problems.push(
      `a migration has not ended within ${migrationTimeoutMs / 1000} s ${refusal}`,
    );
  }

  private reportLeaksAndFailures(
    before: Awaited<ReturnType<SoakTest['pauseAndCountObjects']>>,
    after: Awaited<ReturnType<SoakTest['pauseAndCountObjects']>>,
  ): void {
    const verdicts = [...this.samplesByProcess].flatMap(([name, samples]) =>
      evaluateMetrics(name, samples),
    );
    printTable(
      ['process', 'figure', 'floor before', 'floor at the end', 'highest', ''],
      verdicts.map(({ row }) => row),
    );
    printTable(cpuCostColumns, listCpuCosts(this.intervals));
    for (const { row, rises } of verdicts)
      if (rises) this.problems.push(`${row[0]}: ${row[1]} rises`);
    const writes = after.writes - before.writes;
    if (writes < writesBetweenSnapshotsMin)
      this.problems.push(`${writes} writes are too few for a result: run it for longer`);
    else
      for (const [name, census] of after.heaps)
        for (const grown of findLeakingClasses(before.heaps.get(name) ?? new Map(), census, writes))
          this.problems.push(`${name}: ${describeClassGrowth(grown, writes)}`);
    const { operations = 0, failures = 0, firstFailure = '' } = this.latestLoadReport ?? {};
    console.log(
      `${operations} operations, ${failures} failed; ${writes} writes between two counts`,
    );
    if (failures > 0) this.problems.push(`${failures} operations failed: ${firstFailure}`);
  }
}

function describeClassGrowth({ name, count, bytes }: ClassGrowth, writes: number): string {
  return (
    `${count} more objects of ${name} after ${writes} writes, ` +
    `${(bytes / writes).toFixed(0)} bytes for each write`
  );
}

async function runSoak(
  folder: string,
  runMs: number,
  endpoint: string,
): Promise<readonly string[]> {
  const heaps = join(folder, 'heaps');
  mkdirSync(heaps);
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: 4,
    redis: true,
    directory: folder,
    basePort: 0,
    startMsMax: 180_000,
    flags: { ...serverFlags, http2: endpoint },
    execArguments: [...process.execArgv, ...buildHeapSnapshotFlags(heaps)],
  });
  const soak = new SoakTest(cluster, heaps, runMs);
  try {
    return await soak.run(runMs);
  } finally {
    soak.close();
    await cluster.stop();
  }
}

function parseMinutes(text: string): number {
  const minutes = Number(text);
  if (minutes >= 1 && minutes <= 10_000) return minutes;
  throw new InvalidArgumentError('must be from 1 to 10000.');
}

const { minutes, http2 } = new Command('soak')
  .description('Runs a cluster under full load, and fails if its use of any resource keeps rising.')
  .option('--minutes <n>', 'duration of the run', parseMinutes, defaultMinutes)
  .addOption(new Option('--http2 <kind>', 'of the nodes').choices(['node', 'lean']).default('lean'))
  .parse()
  .opts<{ minutes: number; http2: string }>();

const directory = mkdtempSync(join(tmpdir(), 'quorate-soak-'));
try {
  const problems = await runSoak(directory, minutes * 60_000, http2);
  for (const problem of problems) console.log(problem);
  const verdict = problems.length === 0 ? 'nothing rises' : `${problems.length} problems`;
  console.log(`${minutes} minutes at full load: ${verdict}`);
  process.exitCode = problems.length === 0 ? 0 : 1;
} finally {
  rmSync(directory, { recursive: true, force: true });
}
