/**
 * The clients of a soak run, in their own process so that their memory is monitored too. Everything
 * that they write is overwritten, expires or is deleted, so the data set is bounded.
 */
import { readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { getHeapSpaceStatistics } from 'node:v8';
import { Redis } from 'ioredis';
import { QuorateClient } from '../../src/client/index.js';

/** A control message from the parent process. `stop` ends the worker. */
export type ControlMessage = 'pause' | 'resume' | 'stop';

export interface WorkerOptions {
  readonly endpoints: readonly string[];
  /** The plain Redis port of one node, as host:port. */
  readonly redisAddress: string;
  /** Interval at which the keys that accumulate under `grown/` are deleted. */
  readonly cycleMs: number;
}

/** Statistics sent to the parent once a second, and when the load pauses. */
export interface LoadReport {
  readonly isPaused: boolean;
  readonly writes: number;
  readonly operations: number;
  readonly failures: number;
  readonly firstFailure: string;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly cpuSeconds: number;
  /** The used part of V8's old generation, including its garbage. */
  readonly oldGenerationBytes: number;
  /** The size of the JavaScript heap, including its free space. */
  readonly heapTotalBytes: number;
  readonly rssBytes: number;
  /** Number of active Node.js resources, such as sockets and timers. */
  readonly handles: number;
  /** Number of open file descriptors. */
  readonly descriptors: number;
}

const concurrency = 64;
const overwrittenKeyCount = 10_000;
const largeValueKeyCount = 20;
const largeValueBytes = 256 * 1024;
const requestTimeoutMs = 30_000;
/** Interval at which a short-lived client connects, sends a request and disconnects. */
const shortLivedClientIntervalMs = 1000;
const deleteConcurrency = 500;
const transferConcurrency = 8;
const accountCount = 1000;

const smallValue = Buffer.alloc(256, 'v');
const largeValue = Buffer.alloc(largeValueBytes, 'l');

class SoakLoad {
  private readonly options: WorkerOptions;
  private readonly client: QuorateClient;
  private readonly producer: Redis;
  private readonly consumer: Redis;
  private readonly runningLoops: Promise<void>[];
  private lastControlMessage: ControlMessage = 'resume';
  private operationsInFlight = 0;
  private writes = 0;
  private operations = 0;
  private failures = 0;
  private firstFailure = '';
  private latenciesMs: number[] = [];
  /**
   * Number of keys written under `grown/` since they were last deleted, and so the suffix of the
   * next one.
   */
  private accumulatedKeyCount = 0;
  private nextCleanupAtMs = 0;

  constructor(options: WorkerOptions) {
    this.options = options;
    this.client = new QuorateClient({ endpoints: options.endpoints, timeoutMs: requestTimeoutMs });
    this.producer = new Redis(`redis://${options.redisAddress}`);
    this.consumer = this.producer.duplicate();
    this.runningLoops = [
      ...Array.from({ length: concurrency }, (_, lane) =>
        this.repeatUntilStopped((n) => this.runMixedOperation(lane + n * concurrency)),
      ),
      ...Array.from({ length: transferConcurrency }, (_, lane) =>
        this.repeatUntilStopped((n) => this.runTransaction(lane + n * transferConcurrency)),
      ),
      this.repeatUntilStopped((n) => this.runAndRecordLatency(true, () => this.passJob(n))),
      this.repeatUntilStopped(() => this.deleteAccumulatedKeysIfDue()),
      this.repeatUntilStopped(() => this.runShortLivedClient()),
    ];
  }

  handleControlMessage(order: ControlMessage): void {
    this.lastControlMessage = order;
  }

  async closeWhenStopped(): Promise<void> {
    await Promise.all(this.runningLoops);
    this.client.close();
    this.producer.disconnect();
    this.consumer.disconnect();
  }

  takeReport(): LoadReport {
    const sorted = this.latenciesMs.sort((a, b) => a - b);
    this.latenciesMs = [];
    const at = (share: number): number => sorted[Math.floor(share * sorted.length)] ?? 0;
    const { heapTotal: heapTotalBytes, rss: rssBytes } = process.memoryUsage();
    const { writes, operations, failures, firstFailure } = this;
    const { user, system } = process.cpuUsage();
    return {
      isPaused: this.lastControlMessage === 'pause' && this.operationsInFlight === 0,
      writes,
      operations,
      failures,
      firstFailure,
      p50Ms: at(0.5),
      p99Ms: at(0.99),
      cpuSeconds: (user + system) / 1e6,
      oldGenerationBytes: getHeapSpaceStatistics()
        .filter(({ space_name: name }) => name === 'old_space' || name === 'large_object_space')
        .reduce((sum, space) => sum + space.space_used_size, 0),
      heapTotalBytes,
      rssBytes,
      handles: process.getActiveResourcesInfo().length,
      descriptors: readdirSync('/proc/self/fd').length,
    };
  }

  /** Runs an operation repeatedly until the load stops. */
  private async repeatUntilStopped(act: (n: number) => Promise<unknown>): Promise<void> {
    for (let n = 0; this.lastControlMessage !== 'stop'; n++) {
      if (this.lastControlMessage === 'pause') {
        await sleep(50);
        continue;
      }
      this.operationsInFlight++;
      await act(n).catch((error: unknown) => {
        this.failures++;
        this.firstFailure ||= String(error);
      });
      this.operationsInFlight--;
    }
  }

  private async runAndRecordLatency(isWrite: boolean, run: () => Promise<unknown>): Promise<void> {
    const startedMs = performance.now();
    await run();
    this.latenciesMs.push(performance.now() - startedMs);
    this.operations++;
    if (isWrite) this.writes++;
  }

  private runMixedOperation(n: number): Promise<void> {
    const { client } = this;
    const key = Buffer.from(`fixed/${(n * 7919) % overwrittenKeyCount}`);
    const kind = n % 20;
    if (n % 500 === 499) {
      const large = Buffer.from(`large/${n % largeValueKeyCount}`);
      return this.runAndRecordLatency(true, () => client.put({ key: large, value: largeValue }));
    }
    if (n % 200 === 199) return this.runAndRecordLatency(false, () => this.scanFirstPages());
    if (kind < 8) {
      const growing = Buffer.from(`grown/${this.accumulatedKeyCount++}`);
      return this.runAndRecordLatency(true, () => client.put({ key: growing, value: smallValue }));
    }
    if (kind < 12)
      return this.runAndRecordLatency(true, () => client.put({ key, value: smallValue }));
    if (kind === 12)
      return this.runAndRecordLatency(true, () =>
        client.put({ key: Buffer.from(`ttl/${n}`), value: smallValue, ttlMs: 3000 }),
      );
    if (kind === 13) return this.runAndRecordLatency(true, () => client.delete({ key }));
    if (kind === 14) {
      const counter = Buffer.from(`counter/${n % 100}`);
      return this.runAndRecordLatency(true, () => client.increment({ key: counter, delta: 1 }));
    }
    return this.runAndRecordLatency(false, () => client.get({ key }));
  }

  /** Transfers between two accounts of any shards, or reads both. */
  private runTransaction(n: number): Promise<void> {
    const keys = [7919, 104_729].map((prime, at) =>
      Buffer.from(`account/${(n * prime + at) % accountCount}`),
    );
    const isWrite = n % 3 !== 0;
    const then = keys.map((key, at) =>
      isWrite ? { increment: { key, delta: 2 * at - 1 } } : { get: { key } },
    );
    return this.runAndRecordLatency(isWrite, () => this.client.txn({ then }));
  }

  /** Passes a job through a Redis queue, with a MULTI and a blocking pop that both span slots. */
  private async passJob(n: number): Promise<void> {
    const [job, queue] = [`job/${n % accountCount}`, `queue/${n % 2}`];
    const [popped] = await Promise.all([
      this.consumer.blpop('queue/0', 'queue/1', requestTimeoutMs / 1000),
      this.producer.multi().hset(job, 'number', n).rpush(queue, job).exec(),
    ]);
    if (popped?.[1] !== job) throw new Error(`${job} was pushed, and ${String(popped)} was popped`);
  }

  /** Reads the first pages of a scan and then abandons it. */
  private async scanFirstPages(): Promise<void> {
    let pages = 0;
    const prefix = Buffer.from('fixed/');
    for await (const { kvs } of this.client.scan({ prefix, limit: 100 }))
      if (kvs === undefined || ++pages === 3) return;
  }

  private async deleteAccumulatedKeysIfDue(): Promise<void> {
    if (performance.now() < this.nextCleanupAtMs) {
      // Sleep in short steps, because the load cannot pause until this call returns.
      await sleep(100);
      return;
    }
    this.nextCleanupAtMs = performance.now() + this.options.cycleMs;
    const there = this.accumulatedKeyCount;
    this.accumulatedKeyCount = 0;
    for (let from = 0; from < there; from += deleteConcurrency) {
      const count = Math.min(deleteConcurrency, there - from);
      await Promise.all(
        Array.from({ length: count }, (_, n) =>
          this.client.delete({ key: Buffer.from(`grown/${from + n}`) }),
        ),
      );
      this.writes += count;
    }
  }

  private async runShortLivedClient(): Promise<void> {
    await sleep(shortLivedClientIntervalMs);
    const visitor = new QuorateClient({
      endpoints: this.options.endpoints,
      timeoutMs: requestTimeoutMs,
    });
    try {
      const key = Buffer.from('visitor');
      await visitor.put({ key, value: smallValue });
      await visitor.get({ key });
    } finally {
      visitor.close();
    }
  }
}

const load = new SoakLoad(JSON.parse(process.argv[2] ?? '') as WorkerOptions);
const sendReport = (): void => {
  process.send?.(load.takeReport());
};
const reportTimer = setInterval(sendReport, 1000);
process.on('message', (order: ControlMessage) => {
  load.handleControlMessage(order);
});
await load.closeWhenStopped();
clearInterval(reportTimer);
sendReport();
process.disconnect();
