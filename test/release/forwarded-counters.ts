/**
 * A workload that detects a forwarded write that is sent twice, or is falsely reported as not
 * applied. Its increments have no session, so no shard would deduplicate them. Each counter has one
 * writer, which talks to one node.
 */
import type { QuorateClient } from '../../src/client/index.js';
import { KvError, type Outcome } from '../../src/runtime/errors.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { rpc } from '../../src/wire/rpc.js';
import {
  noProgress,
  startLoadForEach,
  type BackgroundLoad,
} from '../processes/support/background-load.js';
import { bytes } from '../processes/support/fixture.js';
import { RedisClient } from '../support/redis-client.js';

const countersPerPort = 8;
/** The rate of all counters together. A test lifts it for the moment of a kill. */
const perSecond = 200;

/** Adds 1 to a key, and returns the new value, or the outcome if the request failed. */
type Increment = (key: string) => Promise<number | Outcome>;

interface Counter {
  readonly key: string;
  readonly increment: Increment;
  /** The number of increments that succeeded. */
  acknowledged: number;
  /** The number of increments with an unknown outcome, each of which may be applied once. */
  unknown: number;
  /** The last value that an increment returned. */
  value: number;
}

export class ForwardedCounters {
  private readonly load: BackgroundLoad;
  private readonly counters: Counter[] = [];
  private readonly connections: RedisClient[] = [];

  /** Starts writers at the gRPC port and the plain Redis port of each of `entryNodes`. */
  constructor(
    cluster: LocalCluster,
    options: { client: QuorateClient; entryNodes: readonly number[]; prefix: string },
  ) {
    const { client, entryNodes, prefix } = options;
    for (const node of entryNodes) {
      const { clientAddress, redisPlainAddress } = cluster.node(node);
      for (let n = 0; n < countersPerPort; n++) {
        const redis = new RedisClient(Number(redisPlainAddress?.split(':').at(-1)));
        this.connections.push(redis);
        this.addCounter(`${prefix}-redis-${node}-${n}`, (key) => incrementByRedis(redis, key));
        this.addCounter(`${prefix}-grpc-${node}-${n}`, (key) =>
          incrementByGrpc(client, clientAddress, key),
        );
      }
    }
    this.load = startLoadForEach(this.counters, perSecond, advanceCounter);
  }

  /** True if an increment was applied although its reply was lost. A retry would have doubled it. */
  get hasLostReply(): boolean {
    return this.counters.some(({ value, acknowledged }) => value > acknowledged);
  }

  /** Runs `work`, and then stops the writers. Rejects if a counter had an impossible value. */
  async stopAfter(work: (load: BackgroundLoad) => Promise<void>): Promise<void> {
    try {
      await this.load.stopAfter(work);
    } finally {
      for (const connection of this.connections) connection.close();
    }
  }

  private addCounter(key: string, increment: Increment): void {
    this.counters.push({ key, increment, acknowledged: 0, unknown: 0, value: 0 });
  }
}

async function advanceCounter(counter: Counter): Promise<unknown> {
  const result = await counter.increment(counter.key);
  if (result === 'unknown') counter.unknown += 1;
  if (typeof result !== 'number') return noProgress;
  counter.acknowledged += 1;
  counter.value = result;
  if (result < counter.acknowledged || result > counter.acknowledged + counter.unknown)
    throw new Error(`an impossible value: ${JSON.stringify(counter)}`);
  return result;
}

async function incrementByGrpc(
  client: QuorateClient,
  endpoint: string,
  key: string,
): Promise<number | Outcome> {
  try {
    const { value } = await client.at(endpoint, rpc.increment, { key: bytes(key), delta: 1 }, {});
    return Number(value);
  } catch (error) {
    if (error instanceof KvError) return error.outcome;
    throw error;
  }
}

async function incrementByRedis(redis: RedisClient, key: string): Promise<number | Outcome> {
  const reply = await redis.ask(`INCR ${key}`);
  if (typeof reply === 'number') return reply;
  if (/^-UNKNOWN/.test(String(reply))) return 'unknown';
  if (/^-(CLUSTERDOWN|TRYAGAIN)/.test(String(reply))) return 'notApplied';
  throw new Error(`an unexpected reply: ${String(reply)}`);
}
