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
const fixedKeys = 10_000;
const largeKeys = 20;
const largeBytes = 256 * 1024;
const timeoutMs = 30_000;
/** Interval at which a short-lived client connects, sends a request and disconnects. */
const shortLivedClientIntervalMs = 1000;
const deleteConcurrency = 500;

const value = Buffer.alloc(256, 'v');
const largeValue = Buffer.alloc(largeBytes, 'l');

class Load {
  private readonly options: WorkerOptions;
  private readonly client: QuorateClient;
  private readonly work: Promise<void>[];
  private state: ControlMessage = 'resume';
  private running = 0;
  private writes = 0;
  private operations = 0;
  private failures = 0;
  private firstFailure = '';
  private latencies: number[] = [];
  /**
   * Number of keys written under `grown/` since they were last deleted, and so the suffix of the
   * next one.
   */
  private grown = 0;
  private emptyAtMs = 0;

  constructor(options: WorkerOptions) {
    this.options = options;
    this.client = new QuorateClient({ endpoints: options.endpoints, timeoutMs });
    this.work = [
      ...Array.from({ length: concurrency }, (_, lane) =>
        this.loop((n) => this.act(lane + n * concurrency)),
      ),
      this.loop(() => this.emptyGrown()),
      this.loop(() => this.visit()),
    ];
  }

  obey(order: ControlMessage): void {
    this.state = order;
  }

  async end(): Promise<void> {
    await Promise.all(this.work);
    this.client.close();
  }

  report(): LoadReport {
    const sorted = this.latencies.sort((a, b) => a - b);
    this.latencies = [];
    const at = (share: number): number => sorted[Math.floor(share * sorted.length)] ?? 0;
    const { heapUsed: heapBytes, rss: rssBytes } = process.memoryUsage();
    const { writes, operations, failures, firstFailure } = this;
    return {
      isPaused: this.state === 'pause' && this.running === 0,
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
  private async loop(act: (n: number) => Promise<unknown>): Promise<void> {
    for (let n = 0; this.state !== 'stop'; n++) {
      if (this.state === 'pause') {
        await sleep(50);
        continue;
      }
      this.running++;
      await act(n).catch((error: unknown) => {
        this.failures++;
        this.firstFailure ||= String(error);
      });
      this.running--;
    }
  }

  private async timed(isWrite: boolean, run: () => Promise<unknown>): Promise<void> {
    const startedMs = performance.now();
    await run();
    this.latencies.push(performance.now() - startedMs);
    this.operations++;
    if (isWrite) this.writes++;
  }

  private act(n: number): Promise<void> {
    const { client } = this;
    const key = Buffer.from(`fixed/${(n * 7919) % fixedKeys}`);
    const kind = n % 20;
    if (n % 500 === 499) {
      const large = Buffer.from(`large/${n % largeKeys}`);
      return this.timed(true, () => client.put({ key: large, value: largeValue }));
    }
    if (n % 200 === 199) return this.timed(false, () => this.scanSome());
    if (kind < 8) {
      const growing = Buffer.from(`grown/${this.grown++}`);
      return this.timed(true, () => client.put({ key: growing, value }));
    }
    if (kind < 12) return this.timed(true, () => client.put({ key, value }));
    if (kind === 12)
      return this.timed(true, () =>
        client.put({ key: Buffer.from(`ttl/${n}`), value, ttlMs: 3000 }),
      );
    if (kind === 13) return this.timed(true, () => client.delete({ key }));
    if (kind === 14) {
      const counter = Buffer.from(`counter/${n % 100}`);
      return this.timed(true, () => client.increment({ key: counter, delta: 1 }));
    }
    return this.timed(false, () => client.get({ key }));
  }

  /** Reads the first pages of a scan and then abandons it. */
  private async scanSome(): Promise<void> {
    let pages = 0;
    const prefix = Buffer.from('fixed/');
    for await (const { kvs } of this.client.scan({ prefix, limit: 100 }))
      if (kvs === undefined || ++pages === 3) return;
  }

  private async emptyGrown(): Promise<void> {
    if (performance.now() < this.emptyAtMs) {
      // Sleep in short steps, because the load cannot pause until this call returns.
      await sleep(100);
      return;
    }
    this.emptyAtMs = performance.now() + this.options.cycleMs;
    const there = this.grown;
    this.grown = 0;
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

  private async visit(): Promise<void> {
    await sleep(shortLivedClientIntervalMs);
    const visitor = new QuorateClient({ endpoints: this.options.endpoints, timeoutMs });
    try {
      const key = Buffer.from('visitor');
      await visitor.put({ key, value });
      await visitor.get({ key });
    } finally {
      visitor.close();
    }
  }
}

const load = new Load(JSON.parse(process.argv[2] ?? '') as WorkerOptions);
const sendReport = (): void => {
  process.send?.(load.report());
};
const timer = setInterval(sendReport, 1000);
process.on('message', (order: ControlMessage) => {
  load.obey(order);
});
await load.end();
clearInterval(timer);
sendReport();
process.disconnect();
