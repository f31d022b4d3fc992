/**
 * `npm run soak -- --minutes 60`: does a cluster under full load keep its size? All that is written is deleted
 * again, so no figure of a node or of its clients may rise forever. Fails when one still rises in the last
 * third of the run, when writes leave objects behind in a heap, or when an operation fails.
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
import { judge, sampleOfClients, sampleOfNode, type Sample } from './soak/figures.js';
import {
  censusArguments,
  grownClasses,
  takeCensus,
  type Census,
  type ClassGrowth,
} from './soak/heap-census.js';
import type { LoadReport, Order, WorkerOptions } from './soak/load-worker.js';

/** Files and caches are small, so that they are full long before the last third. */
const flags = {
  'log-level': 'warn',
  'segment-mib': '1',
  'log-kept-mib': '2',
  'engine-memory-mib': '32',
  'disk-reserve-mib': '64',
};
const clients = 'clients';
/** How often the growing keys are emptied: twice in each window of the trend. */
const cycles = 24;
const migrations = 6;
const movedSlots = 256;
/** When objects are counted for the first time: after the caches and sessions of the first minute. */
const firstCensus = 0.45;
const migrationMsMax = 120_000;
const pausedMsMax = 60_000;
/** Between two counts. */
const writesMin = 1000;

class Soak {
  private readonly cluster: LocalCluster;
  private readonly worker: ChildProcess;
  private readonly client: QuorateClient;
  private readonly folder: string;
  private readonly samples = new Map<string, Sample[]>();
  private readonly problems: string[] = [];
  private last: LoadReport | undefined;
  private isPaused = false;

  constructor(cluster: LocalCluster, folder: string, runMs: number) {
    this.cluster = cluster;
    this.folder = folder;
    const { endpoints } = cluster;
    this.client = new QuorateClient({ endpoints, timeoutMs: 20_000 });
    const options: WorkerOptions = { endpoints, cycleMs: runMs / cycles };
    const program = join(import.meta.dirname, `soak/load-worker${extname(import.meta.filename)}`);
    this.worker = fork(program, [JSON.stringify(options)], {
      execArgv: [...process.execArgv, ...censusArguments(folder)],
    });
    this.worker.on('message', (report: LoadReport) => {
      this.last = report;
      if (!this.isPaused) this.keep(clients, sampleOfClients(report));
    });
  }

  /** Gives back what was wrong. The time in which objects are counted is not of the run. */
  async run(runMs: number): Promise<readonly string[]> {
    await this.watch(firstCensus * runMs, runMs / migrations);
    const before = await this.countObjects();
    await this.watch((1 - firstCensus) * runMs, runMs / migrations);
    const after = await this.countObjects();
    this.tell('stop');
    await once(this.worker, 'exit');
    this.judge(before, after);
    return this.problems;
  }

  close(): void {
    this.worker.kill('SIGKILL');
    this.client.close();
  }

  private async watch(ms: number, migrateEveryMs: number): Promise<void> {
    const startedMs = performance.now();
    let migrated = 0;
    let moving = Promise.resolve();
    for (let nowMs = startedMs; nowMs < startedMs + ms; nowMs = performance.now()) {
      if (nowMs - startedMs > (migrated + 0.5) * migrateEveryMs) {
        migrated++;
        moving = moving.then(() => this.migrate());
        // It is waited for below.
        moving.catch(() => undefined);
      }
      await sleep(1000);
      this.cluster.assertRunning();
      for (const node of this.cluster.nodes)
        this.keep(`node ${node.node}`, await sampleOfNode(node));
    }
    await moving;
  }

  private keep(name: string, sample: Sample): void {
    const known = this.samples.get(name);
    if (known === undefined) this.samples.set(name, [sample]);
    else known.push(sample);
  }

  private tell(order: Order): void {
    this.worker.send(order);
  }

  /** While nothing is under way: what is there then is kept. */
  private async countObjects(): Promise<{ writes: number; heaps: ReadonlyMap<string, Census> }> {
    this.isPaused = true;
    this.tell('pause');
    const deadline = performance.now() + pausedMsMax;
    while (this.last?.isPaused !== true) {
      if (performance.now() > deadline) throw new Error('the clients did not stop in time');
      await sleep(100);
    }
    const heaps = new Map<string, Census>();
    const pids = this.cluster.nodes.map(
      ({ node }) => [`node ${node}`, this.cluster.pid(node)] as const,
    );
    for (const [name, pid = 0] of [...pids, [clients, this.worker.pid] as const])
      heaps.set(name, await takeCensus(pid, this.folder));
    await this.cluster.waitUntilReady(pausedMsMax);
    this.tell('resume');
    this.isPaused = false;
    return { writes: this.last.writes, heaps };
  }

  /** From where the slots are to the other shard. */
  private async migrate(): Promise<void> {
    const { slots, migrations: earlier } = await this.client.topology();
    const source = slots.find(({ first }) => first === 0)?.shardId ?? 1;
    const target = source === 1 ? 2 : 1;
    const moves = [{ source, target, slots: [{ first: 0, last: movedSlots - 1 }] }];
    // When the first answer is lost the repetition is refused: what has begun stands in the topology.
    const refusal = await this.client.changeCluster({ kind: 'startMigrations', moves }).then(
      () => '',
      (error: unknown) => String(error),
    );
    const deadline = performance.now() + migrationMsMax;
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
    this.problems.push(`a migration has not ended within ${migrationMsMax / 1000} s ${refusal}`);
  }

  private judge(
    before: Awaited<ReturnType<Soak['countObjects']>>,
    after: Awaited<ReturnType<Soak['countObjects']>>,
  ): void {
    const verdicts = [...this.samples].flatMap(([name, samples]) => judge(name, samples));
    printTable(
      ['process', 'figure', 'floor before', 'floor at the end', 'highest', ''],
      verdicts.map(({ row }) => row),
    );
    for (const { row, rises } of verdicts)
      if (rises) this.problems.push(`${row[0]}: ${row[1]} rises`);
    const writes = after.writes - before.writes;
    if (writes < writesMin)
      this.problems.push(`${writes} writes are too few for a result: run it for longer`);
    else
      for (const [name, census] of after.heaps)
        for (const grown of grownClasses(before.heaps.get(name) ?? new Map(), census, writes))
          this.problems.push(`${name}: ${sentenceOf(grown, writes)}`);
    const { operations = 0, failures = 0, firstFailure = '' } = this.last ?? {};
    console.log(
      `${operations} operations, ${failures} failed; ${writes} writes between two counts`,
    );
    if (failures > 0) this.problems.push(`${failures} operations failed: ${firstFailure}`);
  }
}

function sentenceOf({ name, count, bytes }: ClassGrowth, writes: number): string {
  return (
    `${count} more objects of ${name} after ${writes} writes, ` +
    `${(bytes / writes).toFixed(0)} bytes for each write`
  );
}

async function soakIn(folder: string, runMs: number, endpoint: string): Promise<readonly string[]> {
  const heaps = join(folder, 'heaps');
  mkdirSync(heaps);
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: 4,
    directory: folder,
    basePort: 0,
    startMsMax: 180_000,
    flags: { ...flags, http2: endpoint },
    execArguments: [...process.execArgv, ...censusArguments(heaps)],
  });
  const soak = new Soak(cluster, heaps, runMs);
  try {
    return await soak.run(runMs);
  } finally {
    soak.close();
    await cluster.stop();
  }
}

function minutesOf(text: string): number {
  const minutes = Number(text);
  if (minutes >= 1 && minutes <= 10_000) return minutes;
  throw new InvalidArgumentError('must be from 1 to 10000.');
}

const { minutes, http2 } = new Command('soak')
  .description('Runs a cluster under full load, and fails if its use of any resource keeps rising.')
  .option('--minutes <n>', 'duration of the run', minutesOf, 10)
  .addOption(new Option('--http2 <kind>', 'of the nodes').choices(['node', 'lean']).default('lean'))
  .parse()
  .opts<{ minutes: number; http2: string }>();

const directory = mkdtempSync(join(tmpdir(), 'quorate-soak-'));
try {
  const problems = await soakIn(directory, minutes * 60_000, http2);
  for (const problem of problems) console.log(problem);
  const verdict = problems.length === 0 ? 'nothing rises' : `${problems.length} problems`;
  console.log(`${minutes} minutes at full load: ${verdict}`);
  process.exitCode = problems.length === 0 ? 0 : 1;
} finally {
  rmSync(directory, { recursive: true, force: true });
}
