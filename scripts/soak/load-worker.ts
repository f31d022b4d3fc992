/**
 * The clients of a soak run, in their own process so that their memory is monitored too. Everything
 * that they write is overwritten, expires or is deleted, so the data set is bounded.
 */
import { readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { QuorateClient } from '../../src/client/index.js';

/** A control message from the parent process. `stop` ends the worker. */
export type ControlMessage = 'pause' | 'resume' | 'stop';

export interface WorkerOptions {
  readonly endpoints: readonly string[];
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
  readonly heapBytes: number;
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

const smallValue = Buffer.alloc(256, 'v');
const largeValue = Buffer.alloc(largeValueBytes, 'l');

class SoakLoad {
  private readonly options: WorkerOptions;
  private readonly client: QuorateClient;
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
    this.runningLoops = [
      ...Array.from({ length: concurrency }, (_, lane) =>
        this.repeatUntilStopped((n) => this.runMixedOperation(lane + n * concurrency)),
      ),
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
  }

  takeReport(): LoadReport {
    const sorted = this.latenciesMs.sort((a, b) => a - b);
    this.latenciesMs = [];
    const at = (share: number): number => sorted[Math.floor(share * sorted.length)] ?? 0;
    const { heapUsed: heapBytes, rss: rssBytes } = process.memoryUsage();
    const { writes, operations, failures, firstFailure } = this;
    return {
      isPaused: this.lastControlMessage === 'pause' && this.operationsInFlight === 0,
      writes,
      operations,
      failures,
      firstFailure,
      p50Ms: at(0.5),
      p99Ms: at(0.99),
      heapBytes,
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
