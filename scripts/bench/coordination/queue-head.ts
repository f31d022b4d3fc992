/** `--only queue-head` measures the reads of a queue with one job, before and after a million others were finished. */
import { connect, type KvConnection } from '../../../src/client/index.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { RatioTable, scaleCount, type RoundOptions } from '../compare/rounds.js';
import { withSystem } from '../stores/compared-store.js';
import { startProbedCluster } from '../stores/quorate-cluster.js';
import { listPids, measureCpu, runBesideBystander, waitForIndexes } from './ranges.js';

const finishedJobs = 1_000_000;
const jobsInFlight = 1000;
const shards = 4;

const toJobKey = (n: number): string => String(n).padStart(9, '0');

class Queue {
  private readonly jobs: ReturnType<KvConnection['namespace']>;
  /** The number of the only job that is waiting. */
  private head = 0;

  readonly reads: Readonly<Record<string, () => Promise<void>>> = {
    'oldest job': () => this.readOldest(),
    'newest job': () => readFirst(this.jobs.list({ reverse: true, limit: 1 })),
    'unsorted list': () => readAll(this.jobs.list()),
    'watch with current': () => readFirst(this.jobs.watch({ current: true })),
    'add, finish and read': () => this.finishJobs(1).then(() => this.readOldest()),
  };

  constructor(kv: KvConnection, prefix: string) {
    this.jobs = kv.namespace(prefix);
  }

  readOldest(): Promise<void> {
    return readFirst(this.jobs.list({ sorted: true, limit: 1 }));
  }

  /** Adds `count` jobs, and deletes all but the last. */
  async finishJobs(count: number): Promise<void> {
    for (let left = count; left > 0; left -= jobsInFlight) {
      const numbers = Array.from({ length: Math.min(left, jobsInFlight) }, () => this.head++);
      await Promise.all(numbers.map((n) => this.jobs.put(toJobKey(n + 1), 'job')));
      await Promise.all(numbers.map((n) => this.jobs.delete(toJobKey(n))));
    }
  }
}

async function readFirst(entries: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of entries) return;
  throw new Error('the queue has no job');
}

async function readAll(entries: AsyncIterable<unknown>): Promise<void> {
  const found: unknown[] = [];
  for await (const entry of entries) found.push(entry);
  if (found.length !== 1) throw new Error(`the queue has ${found.length} jobs instead of one`);
}

export async function measureQueueHead(options: RoundOptions): Promise<void> {
  const table = new RatioTable(options, `${shards} shards`);
  const count = scaleCount(finishedJobs, options);
  const start = async (directory: string): Promise<LocalCluster> =>
    (await startProbedCluster(directory, { shards })).cluster;
  await withSystem(start, async (cluster) => {
    await waitForIndexes(cluster);
    const kv = connect({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
    const measure = (read: () => Promise<void>): Promise<readonly number[]> =>
      measureCpu(listPids(cluster), options, read);
    try {
      for (const prefix of ['{jobs}/', 'jobs/']) {
        const queue = new Queue(kv, prefix);
        await queue.finishJobs(1);
        const cases = [];
        for (const [name, read] of Object.entries(queue.reads))
          cases.push({ name, read, before: await measure(read) });
        await queue.finishJobs(count);
        await runBesideBystander(cluster, `${prefix} first read after ${count} jobs`, () =>
          queue.readOldest(),
        );
        for (const { name, read, before } of cases)
          table.add(
            { name: `${prefix} ${name}`, comparedWith: 'a new queue', unit: 'ms CPU', target: 1.5 },
            (await measure(read)).map((measured, n) => ({ measured, base: before[n] ?? NaN })),
          );
      }
    } finally {
      kv.close();
    }
  });
  table.print();
}
