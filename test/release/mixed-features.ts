/**
 * Uses the features of the previous release through every node of a cluster, whichever version leads
 * each shard. Each round builds on the data of the earlier ones, so that each version reads and
 * changes what the other has stored.
 */
import { expect } from 'chai';
import { QuorateClient } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { bytes, text } from '../processes/support/fixture.js';
import { chooseSize } from '../support/cases.js';
import { RedisClient } from '../support/redis-client.js';

/** These hash tags are in four shards. No other workload uses their slots, which a large commit holds for long. */
const tags = ['e', 'f', 'g', 'h'];
const year2100Ms = Date.UTC(2100, 0, 1);
/** Together, the sets of the four shards change more members than fit one log entry. */
const largeSetMembers = 3000;
/** Every second round is enough for an old and a new node to coordinate the large writes of a mixed cluster. */
const roundsPerLargeWrite = chooseSize({ small: 2, full: 1 });

export class MixedFeatures {
  private readonly cluster: LocalCluster;
  /** The number of times that the keys have been changed, once for each node that a round has used. */
  private visits = 0;
  private rounds = 0;

  constructor(cluster: LocalCluster) {
    this.cluster = cluster;
  }

  async runRound(): Promise<void> {
    const { ids } = this.cluster;
    const round = this.rounds++;
    const mainNode = (round % ids.length) + 1;
    // The upgrade test runs three rounds in a row with one new node, so those use every node at both sizes.
    for (const node of chooseSize({ small: [mainNode], full: ids })) {
      const visit = ++this.visits;
      await Promise.all(
        tags.map((tag) =>
          this.withConnections([node, node], async ([redis, worker]) => {
            await expectBasicCommands(redis, worker, tag);
            await expectLevel6Commands(redis, tag, visit);
            await expectOnePhaseCommit(redis, tag, visit);
          }),
        ),
      );
      await this.expectListings(node);
    }
    await this.expectPubSub();
    if (round % roundsPerLargeWrite !== 0) return;
    const count = round / roundsPerLargeWrite + 1;
    await this.withConnections([mainNode], async ([redis]) => {
      await expectLargeCommit(redis, count);
      await expectLargeValue(redis, count);
    });
  }

  /** The key index serves both listings, and the count. */
  private async expectListings(node: number): Promise<void> {
    const { clientAddress } = this.cluster.node(node);
    const range = { start: bytes('cached-'), end: bytes('cached.') };
    const keys = tags.map((tag) => `cached-{${tag}}`);
    const listed: (string | undefined)[] = [];
    const client = new QuorateClient({ endpoints: [clientAddress], timeoutMs: 45_000 });
    try {
      for await (const { kvs = [] } of client.range(range))
        listed.push(...kvs.map(({ key }) => text(key)));
      expect(await client.countRange(range)).to.equal(keys.length);
    } finally {
      client.close();
    }
    expect(listed).to.deep.equal(keys);
    await this.withConnections([node], async ([redis]) => {
      expect(await redis.ask('KEYS cached-*')).to.have.members(keys);
    });
  }

  private expectPubSub(): Promise<void> {
    const { ids } = this.cluster;
    return this.withConnections(ids, async (subscribers) => {
      for (const subscriber of subscribers) await subscriber.ask('SUBSCRIBE news');
      for (const node of ids) {
        await this.withConnections([node], async ([redis]) => {
          await redis.ask(`PUBLISH news ${node}`);
          // The message of a transaction is delivered with its commit.
          await redis.askAll(['MULTI', 'INCR {e}published', 'PUBLISH news committed', 'EXEC']);
        });
        for (const subscriber of subscribers)
          for (const message of [`${node}`, 'committed'])
            expect(await subscriber.reply()).to.deep.equal(['message', 'news', message]);
      }
    });
  }

  /** Runs a callback with one connection to the plain Redis port of each given node. */
  private async withConnections<const Nodes extends readonly number[]>(
    nodes: Nodes,
    use: (connections: { [N in keyof Nodes]: RedisClient }) => Promise<void>,
  ): Promise<void> {
    const connections = nodes.map(
      (node) =>
        new RedisClient(Number(this.cluster.node(node).redisPlainAddress?.split(':').at(-1))),
    );
    try {
      await use(connections as { [N in keyof Nodes]: RedisClient });
    } finally {
      for (const connection of connections) connection.close();
    }
  }
}

async function expectBasicCommands(
  redis: RedisClient,
  worker: RedisClient,
  tag: string,
): Promise<void> {
  const [key, queue] = [`cached-{${tag}}`, `{${tag}}queue`];
  const blocked = worker.ask(`BLPOP ${queue} 60`);
  const replies = await redis.askAll([
    `DEL ${key}`,
    `WATCH ${key}`,
    'MULTI',
    `HSET ${key} f 1`,
    `EXPIRE ${key} 600`,
    'EXEC',
    `EVAL return(redis.call('hget',KEYS[1],'f')) 1 ${key}`,
    `RPUSH ${queue} job`,
  ]);
  expect(replies.slice(-3)).to.deep.equal([[1, 1], '1', 1]);
  expect(await blocked).to.deep.equal([queue, 'job']);
  expect(await redis.ask(`TTL ${key}`)).to.be.within(540, 600);
  expect(await redis.askAll([`SET ${key} cached EX 300`, `GET ${key}`])).to.deep.equal([
    'OK',
    'cached',
  ]);
  expect(await redis.ask(`TTL ${key}`)).to.be.within(240, 300);
  const sha = String(await redis.ask('SCRIPT LOAD return(KEYS[1])'));
  expect(await redis.ask(`EVALSHA ${sha} 1 ${key}`)).to.equal(key);
}

/** Changes a string in chunks, a hash with expiring fields, and a string on a condition. */
async function expectLevel6Commands(redis: RedisClient, tag: string, visit: number): Promise<void> {
  const [bitmap, hash, guarded] = ['bitmap', 'fields', 'guarded'].map((name) => `{${tag}}${name}`);
  const exchanges = [
    [`SETBIT ${bitmap} ${600_000 + visit * 50_000} 1`, 0],
    [`BITCOUNT ${bitmap}`, visit],
    [`HSETEX ${hash} PXAT ${year2100Ms} FIELDS 1 f${visit} v`, 1],
    [`HPEXPIRETIME ${hash} FIELDS 1 f1`, [year2100Ms]],
    [`HLEN ${hash}`, visit],
    [`SET ${guarded} ${visit} ${visit === 1 ? 'NX' : `IFEQ ${visit - 1}`}`, 'OK'],
    [`SET ${guarded} wrong IFEQ ${visit - 1}`, null],
  ] as const;
  const replies = await redis.askAll(exchanges.map(([command]) => command));
  expect(replies).to.deep.equal(exchanges.map(([, reply]) => reply));
}

/** Sends a pipeline of plain writes, which a node forwards to the leader as one commit with a receipt. */
async function expectOnePhaseCommit(redis: RedisClient, tag: string, visit: number): Promise<void> {
  const commands = [`INCR {${tag}}visits`, `MSET {${tag}}one ${visit} {${tag}}two ${visit}`];
  expect(await redis.askAll(commands)).to.deep.equal([visit, 'OK']);
}

/** Adds members to a set in each shard, in one staged round. */
async function expectLargeCommit(redis: RedisClient, round: number): Promise<void> {
  const keys = tags.map((tag) => `{${tag}}large`);
  const members = Array.from({ length: largeSetMembers }, (_, n) => `${round}-${n}`).join(' ');
  const replies = await redis.askAll([
    'MULTI',
    ...keys.map((key) => `SADD ${key} ${members}`),
    'EXEC',
  ]);
  expect(replies.at(-1)).to.deep.equal(keys.map(() => largeSetMembers));
  const sizes = await redis.askAll(keys.map((key) => `SCARD ${key}`));
  expect(sizes).to.deep.equal(keys.map(() => round * largeSetMembers));
}

/** Replaces a value of more than 1 MiB. */
async function expectLargeValue(redis: RedisClient, round: number): Promise<void> {
  const replies = await redis.askAll([
    'GETRANGE large -3 -1',
    `SET large ${'x'.repeat(1_100_000)}${100 + round}`,
  ]);
  expect(replies).to.deep.equal([round === 1 ? '' : `${99 + round}`, 'OK']);
}
