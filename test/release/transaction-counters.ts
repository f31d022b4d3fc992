/**
 * A workload that detects a transaction that fails, is lost, counts twice or applies in part. Each
 * writer increments its own counters in four shards. The gRPC writers contend for the same slots. A
 * Redis writer has slots of its own, because a Redis command fails if contention delays it for 9 s.
 * It also passes each count through a list to a blocked BRPOP, which takes the path of a single slot.
 */
import { expect } from 'chai';
import { slotOf, type QuorateClient } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { BackgroundLoad } from '../processes/support/background-load.js';
import { bytes } from '../processes/support/fixture.js';
import { chooseSize } from '../support/cases.js';
import { RedisClient } from '../support/redis-client.js';

/** Increments the keys in one transaction, and returns their new values. */
type Increment = (keys: readonly string[]) => Promise<unknown>;

interface Writer {
  readonly name: string;
  /** The node to which a Redis writer is connected. */
  readonly node: number | undefined;
  count: number;
}

const shardCount = 4;
/** The rate of each writer leaves CPU time for the nodes that are restarting. */
const perSecond = chooseSize({ small: 1, full: 5 });

/** Returns a hash tag in each quarter of the slots, and thus in each shard of a new cluster. */
function findTagPerShard(prefix: string): readonly string[] {
  const candidates = Array.from({ length: 100 }, (_, n) => `${prefix}${n}`);
  const findQuarter = (tag: string): number =>
    Math.floor(slotOf(bytes(tag)) / (16_384 / shardCount));
  return [...new Map(candidates.map((tag) => [findQuarter(tag), tag])).values()];
}

const sharedTags = findTagPerShard('shared');
const script = `return{${sharedTags.map((_, n) => `redis.call('incr',KEYS[${n + 1}])`).join()}}`;
const pushScript = "return(redis.call('lpush',KEYS[1],ARGV[1]))";

export class TransactionCounters {
  private readonly cluster: LocalCluster;
  private readonly loads = new Map<Writer, BackgroundLoad>();
  private readonly connections = new Map<Writer, readonly RedisClient[]>();

  /** Starts a writer for each gRPC client, and for the plain Redis port of each node. */
  constructor(cluster: LocalCluster, clients: Readonly<Record<string, QuorateClient>>) {
    this.cluster = cluster;
    for (const [name, client] of Object.entries(clients)) {
      const writer: Writer = { name, node: undefined, count: 0 };
      this.start(writer, (keys) => incrementByTxn(client, keys));
    }
    for (const node of cluster.ids) this.connect({ name: `redis${node}`, node, count: 0 });
  }

  /** Takes a node out of use during `restart`, as a load balancer would. Redis clients do not retry. */
  async avoid(node: number, restart: () => Promise<void>): Promise<void> {
    const writer = [...this.loads.keys()].find((each) => each.node === node);
    if (writer === undefined) throw new Error(`node ${node} has no writer`);
    await this.stopWriter(writer);
    await restart();
    this.connect(writer);
  }

  /** Waits until every writer has committed each form of its transaction again. Throws after a failure. */
  async waitForProgress(): Promise<void> {
    const waitForForms = (load: BackgroundLoad): Promise<void> =>
      load.withoutPauses(() => load.waitForSteps(8, 120_000));
    await Promise.all([...this.loads.values()].map(waitForForms));
  }

  /** Runs `work` while every writer has a transaction in flight nearly all the time. */
  withoutPauses(work: () => Promise<void>): Promise<void> {
    const runAll = [...this.loads.values()].reduce(
      (inner, load) => () => load.withoutPauses(inner),
      work,
    );
    return runAll();
  }

  async stop(): Promise<void> {
    await Promise.all([...this.loads.keys()].map((writer) => this.stopWriter(writer)));
  }

  private async stopWriter(writer: Writer): Promise<void> {
    const load = this.loads.get(writer);
    this.loads.delete(writer);
    await load?.stop().finally(() => {
      for (const connection of this.connections.get(writer) ?? []) connection.close();
    });
  }

  private connect(writer: Writer): void {
    const { redisPlainAddress } = this.cluster.node(writer.node ?? 0);
    const port = Number(redisPlainAddress?.split(':').at(-1));
    const [redis, worker] = [new RedisClient(port), new RedisClient(port)];
    this.connections.set(writer, [redis, worker]);
    this.start(writer, async (keys) => {
      const { name, count } = writer;
      const queue = `${keys[0]}-queue`;
      const [increment, push] =
        count % 8 < 4
          ? [
              ['MULTI', ...keys.map((key) => `INCR ${key}`), 'EXEC'],
              ['MULTI', `LPUSH ${queue} ${count}`, 'EXEC'],
            ]
          : [
              [`EVAL ${script} ${keys.length} ${keys.join(' ')}`],
              [`EVAL ${pushScript} 1 ${queue} ${count}`],
            ];
      const popped = worker.ask(`BRPOP ${queue} 45`);
      const values = (await redis.askAll(increment)).at(-1);
      expect(String((await redis.askAll(push)).at(-1)), `${name}: the push`).to.equal('1');
      expect(await popped, `${name}: the pop`).to.deep.equal([queue, `${count}`]);
      return values;
    });
  }

  private start(writer: Writer, increment: Increment): void {
    const tags = writer.node === undefined ? sharedTags : findTagPerShard(writer.name);
    const load = new BackgroundLoad({ perSecond }, async () => {
      // The first key rotates, so that old and new nodes coordinate.
      const keys = tags.map((_, n) => `{${tags[(writer.count + n) % tags.length]}}${writer.name}`);
      const seen = await increment(keys).then(String, String);
      writer.count++;
      if (seen !== keys.map(() => writer.count).join())
        throw new Error(`${writer.name}: ${seen} at ${writer.count}`);
    });
    this.loads.set(writer, load);
  }
}

async function incrementByTxn(client: QuorateClient, keys: readonly string[]): Promise<unknown> {
  const then = keys.map((key) => ({ increment: { key: bytes(key), delta: 1 } }));
  const { results = [] } = await client.txn({ then });
  return results.map(({ increment }) => increment?.value);
}
