/**
 * Runs the *bystanders*, which are clients whose small requests must stay fast. They have a process of
 * their own, so that the heavy client cannot delay them, and no retries that could hide an error.
 */
import { EventEmitter, on, once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../../../src/runtime/errors.js';
import type { LocalNode } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { GrpcConnection } from '../coordination/grpc-connection.js';
import { RespConnection, type Words } from '../load/resp-connection.js';

/** Starts the bystanders. The next message stops them, and is answered with a report per group. */
export interface BystanderOptions {
  readonly nodes: readonly LocalNode[];
  /** The hash tags of each group's keys. */
  readonly groups: readonly (readonly string[])[];
  /** False for a flush, which deletes leases and resets watches by design. */
  readonly keepsKeys: boolean;
}

export interface BystanderReport {
  readonly p99Ms: number;
  readonly longestMs: number;
  /** The kind of request that waited longest. */
  readonly slowest: string;
  readonly errors: readonly string[];
  readonly lostLeases: number;
}

const pauseMs = 50;
const leaseTtlMs = 2000;
const eventTimeoutMs = 30_000;
const pipelineLength = 8;

function pickInTurn<T>(items: readonly T[], n: number): T {
  const item = items[n % items.length];
  if (item === undefined) throw new RangeError('there is nothing to pick');
  return item;
}

class BystanderGroup {
  private readonly waits: { readonly kind: string; readonly ms: number }[] = [];
  private readonly errors: string[] = [];
  private readonly loops: Promise<void>[] = [];
  private readonly stopping = new AbortController();
  private readonly grpc: readonly GrpcConnection[];
  private readonly redis: RespConnection[] = [];
  private readonly options: BystanderOptions;
  private readonly tags: readonly string[];
  private lostLeases = 0;

  constructor(options: BystanderOptions, tags: readonly string[]) {
    this.options = options;
    this.tags = tags;
    this.grpc = options.nodes.map(({ clientAddress }) => new GrpcConnection(clientAddress));
  }

  async start(): Promise<void> {
    if (this.options.keepsKeys)
      await Promise.all([this.holdLease(), this.watchKey()]).catch((error: unknown) =>
        this.errors.push(`start: ${messageOf(error)}`),
      );
    const buildKey = (n: number): string => `${pickInTurn(this.tags, n)}bystander`;
    this.repeat('Get', pauseMs, (n) =>
      pickInTurn(this.grpc, n).call(rpc.get, { key: Buffer.from(buildKey(n)) }),
    );
    this.repeatCommands('SET', (n) => [['SET', buildKey(n), 'v']]);
    this.repeatCommands('pipeline', (n) =>
      Array.from({ length: pipelineLength }, (_, at) => {
        const key = `${buildKey(n + (at % 3))}${at}`;
        return at % 2 === n % 2 ? ['SET', key, 'v'] : ['GET', key];
      }),
    );
  }

  async stop(): Promise<BystanderReport> {
    this.stopping.abort();
    await Promise.all(this.loops);
    for (const connection of [...this.grpc, ...this.redis]) connection.close();
    const waits = this.waits.sort((a, b) => b.ms - a.ms);
    return {
      p99Ms: waits[Math.floor(waits.length / 100)]?.ms ?? 0,
      longestMs: waits[0]?.ms ?? 0,
      slowest: waits[0]?.kind ?? '',
      errors: this.errors,
      lostLeases: this.lostLeases,
    };
  }

  /**
   * Repeats a request until the group stops, and then sends it once more, to detect a lease that was
   * lost at the end.
   */
  private repeat(kind: string, intervalMs: number, send: (n: number) => Promise<unknown>): void {
    const { signal } = this.stopping;
    const stopped = once(signal, 'abort');
    const run = async (): Promise<void> => {
      for (let n = 0, isLast = false; !isLast; n++) {
        isLast = signal.aborted;
        const startMs = performance.now();
        await send(n).catch((error: unknown) => this.errors.push(`${kind}: ${messageOf(error)}`));
        // To correct for coordinated omission, also record the requests that were due during this one.
        for (let ms = performance.now() - startMs; ms > 0; ms -= intervalMs)
          this.waits.push({ kind, ms });
        await Promise.race([stopped, sleep(Math.max(0, startMs + intervalMs - performance.now()))]);
      }
    };
    this.loops.push(run());
  }

  private repeatCommands(kind: string, build: (n: number) => readonly Words[]): void {
    const connections = this.options.nodes.map(
      (node) => new RespConnection(node.redisPlainAddress),
    );
    this.redis.push(...connections);
    this.repeat(kind, pauseMs, (n) => pickInTurn(connections, n).run(build(n)));
  }

  private async holdLease(): Promise<void> {
    const key = Buffer.from(`${pickInTurn(this.tags, 0)}lease${performance.now()}`);
    const { lease } = await pickInTurn(this.grpc, 0).call(rpc.grant, { key, ttlMs: leaseTtlMs });
    if (!lease) throw new Error('the lease was not granted');
    this.repeat('Renew', leaseTtlMs / 3, async (n) => {
      const { results } = await pickInTurn(this.grpc, n).call(rpc.renew, { leases: [lease] });
      const error = results?.[0]?.error;
      if (error?.code === 'KV_LEASE_GONE') this.lostLeases = 1;
      else if (error) throw new Error(error.message);
    });
  }

  /** Measures the time from sending a put until a watch has reported it. */
  private async watchKey(): Promise<void> {
    const key = Buffer.from(`${pickInTurn(this.tags, this.tags.length - 1)}watched`);
    const replies = new EventEmitter();
    const waitForReply = (): Promise<unknown> =>
      once(replies, 'reply', { signal: AbortSignal.timeout(eventTimeoutMs) });
    let seenRevision = 0;
    pickInTurn(this.grpc, this.grpc.length - 1).open(
      rpc.watch,
      { key },
      {
        onReply: ({ events = [] }) => {
          for (const { kv } of events) seenRevision = kv?.revision ?? seenRevision;
          replies.emit('reply');
        },
        onEnd: (error) => this.errors.push(`Watch: ${error?.message ?? 'the stream has ended'}`),
      },
    );
    await waitForReply();
    this.repeat('Watch', pauseMs, async (n) => {
      const { revision } = await pickInTurn(this.grpc, n).call(rpc.put, { key, value: key });
      const signal = AbortSignal.timeout(eventTimeoutMs);
      while (seenRevision < revision) await once(replies, 'reply', { signal });
    });
  }
}

process.on('disconnect', () => process.exit());
let groups: readonly BystanderGroup[] = [];
for await (const [message] of on(process, 'message')) {
  const options = message as BystanderOptions | 'stop';
  if (options === 'stop') process.send?.(await Promise.all(groups.map((group) => group.stop())));
  else {
    groups = options.groups.map((tags) => new BystanderGroup(options, tags));
    await Promise.all(groups.map((group) => group.start()));
    process.send?.([]);
  }
}
