import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { expect } from 'chai';
import { Cluster } from 'ioredis';
import { createCluster } from 'redis';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { BackgroundLoad, noProgress, type StepPosition } from '../support/background-load.js';
import { leaderOf, withCluster } from '../support/fixture.js';
import { migrate, migrationTo } from '../support/migrating.js';
import { QuorateCommand } from '../support/quorate-command.js';

/** The number of counters, and of concurrent writers, for each library. */
const keysCount = 40;
const writersCount = 8;

const errorReply = /ASK|CLUSTERDOWN|MOVED|TRYAGAIN/;

interface Library {
  readonly name: string;
  increment(key: string): Promise<number>;
  read(key: string): Promise<string | null>;
  close(): void;
}

const portsOf = (cluster: LocalCluster): readonly number[] =>
  cluster.nodes.map(({ redisAddress }) => Number(redisAddress?.split(':').at(-1)));

function openIoredis(ports: readonly number[]): Library {
  const client = new Cluster(ports.map((port) => ({ host: '127.0.0.1', port })));
  return {
    name: 'ioredis',
    increment: (key) => client.incr(key),
    read: (key) => client.get(key),
    close: () => {
      client.disconnect();
    },
  };
}

async function openNodeRedis(ports: readonly number[]): Promise<Library> {
  const rootNodes = ports.map((port) => ({ url: `redis://127.0.0.1:${port}` }));
  const client = createCluster({ rootNodes });
  // The client reconnects by itself, but would throw without an error listener.
  client.on('error', () => undefined);
  await client.connect();
  return {
    name: 'node-redis',
    increment: (key) => client.incr(key),
    read: (key) => client.get(key),
    close: () => {
      client.destroy();
    },
  };
}

/** Runs concurrent writers, each of which increments counters one at a time until it is stopped. */
class Counting {
  readonly errors: string[] = [];
  readonly load: BackgroundLoad;
  private readonly acknowledged = new Map<string, number>();
  private readonly library: Library;
  private total = 0;

  constructor(library: Library) {
    this.library = library;
    this.load = new BackgroundLoad({ perSecond: 80, workers: writersCount }, (position) =>
      this.increment(position),
    );
  }

  /** Resolves when every counter has been incremented again. */
  async goesOn(cluster: LocalCluster): Promise<void> {
    const before = new Map(this.acknowledged);
    await cluster.waitFor(`${this.library.name} counts every key`, 30_000, () =>
      Promise.resolve(
        this.acknowledged.size === keysCount &&
          [...this.acknowledged].every(([key, count]) => count > (before.get(key) ?? 0)),
      ),
    );
  }

  /**
   * Stops the writers. Returns the keys that lost acknowledged increments, and the number of
   * surplus increments.
   */
  async end(): Promise<{ readonly lost: readonly string[]; readonly more: number }> {
    await this.load.stop();
    const lost: string[] = [];
    let sum = 0;
    for (const [key, count] of this.acknowledged) {
      const value = Number(await this.library.read(key));
      if (value < count) lost.push(`${key}: ${value} of ${count}`);
      sum += value;
    }
    return { lost, more: sum - this.total };
  }

  private async increment({ worker, turn }: StepPosition): Promise<unknown> {
    const key = `${this.library.name}-${(worker + turn * writersCount) % keysCount}`;
    try {
      await this.library.increment(key);
      this.acknowledged.set(key, (this.acknowledged.get(key) ?? 0) + 1);
      return ++this.total;
    } catch (error) {
      this.errors.push(String(error));
      return noProgress;
    }
  }
}

describe('unmodified Redis Cluster client libraries', function () {
  this.timeout(240_000);

  it('lose no write while a leader is killed, slots migrate, a key is moved to a slot of its own, and a node stops', () =>
    withCluster({ nodes: 3, shards: 4, redis: true }, async (fixture) => {
      const { cluster, client } = fixture;
      const ports = portsOf(cluster);
      const libraries = [openIoredis(ports), await openNodeRedis(ports)];
      const countings = libraries.map((library) => new Counting(library));
      const [ioredis, nodeRedis] = countings;
      const allGoOn = (): Promise<unknown> =>
        Promise.all(countings.map((each) => each.goesOn(cluster)));
      // Commands must be in flight at each fault and at each handover of a slot.
      const withoutPauses = (work: () => Promise<unknown>): Promise<unknown> =>
        countings.reduce(
          (inner, { load }) =>
            () =>
              load.withoutPauses(inner),
          work,
        )();
      try {
        await allGoOn();
        const leader = await leaderOf(cluster, 1);
        await withoutPauses(() => cluster.kill(leader));
        await allGoOn();
        cluster.startNode(leader);
        await cluster.waitUntilReady(30_000);
        await allGoOn();

        const failed = nodeRedis?.errors.length;
        await withoutPauses(async () => {
          const id = await migrate(client, { source: 1, target: 2, first: 0, last: 999 });
          await migrationTo(fixture, id, 'is done', ({ endedMs }) => endedMs > 0);
          const quorate = new QuorateCommand(cluster.endpoints);
          for (const { name } of libraries)
            await quorate.expect(`slot pin ${name}-3 --shard 3 --wait`, 0, /ok/);
        });
        await allGoOn();
        // node-redis passes such error replies to the application, so the node must wait until the
        // slot has moved.
        const replies = nodeRedis?.errors.slice(failed).filter((text) => errorReply.test(text));
        expect(replies).to.deep.equal([]);

        const next = await leaderOf(cluster, 2);
        await withoutPauses(() => cluster.terminate(next));
        await allGoOn();
        // On a busy machine, a leader may be deposed during a write, whose outcome is then unknown.
        expect(ioredis?.errors.filter((text) => !text.includes('UNKNOWN'))).to.deep.equal([]);
        for (const counting of countings) {
          const { lost, more } = await counting.end();
          expect(lost).to.deep.equal([]);
          // Libraries resend a command after a broken connection, and each writer had one in
          // flight.
          expect(more).to.be.within(0, 2 * writersCount + counting.errors.length);
        }
      } finally {
        for (const counting of countings) counting.load.abort();
        for (const library of libraries) library.close();
      }
    }));
});

describe('the Redis command-line tools', function () {
  this.timeout(60_000);
  const run = promisify(execFile);

  before(async function () {
    // These tests need the Debian package redis-tools, which `.ci/run` installs.
    const isInstalled = await run('redis-cli', ['--version']).then(
      () => true,
      () => false,
    );
    if (!isInstalled) this.skip();
  });

  it('follow redirects, find all slots, and send load to every node', () =>
    // Each node must also know the leaders of shards that it does not host.
    withCluster({ nodes: 3, shards: 4, replicas: 2, redis: true }, async ({ cluster }) => {
      const [port] = portsOf(cluster).map(String);
      const cli = async (...words: string[]): Promise<string> =>
        (await run('redis-cli', words)).stdout;
      // redis-benchmark fails if a node that had no slots at its start becomes a leader.
      await cluster.waitFor('every node leads', 30_000, async () =>
        (await cli('-p', port ?? '', 'cluster', 'info')).includes('cluster_size:3'),
      );
      for (const key of ['a', 'b', 'c', 'd'])
        expect(await cli('-c', '-p', port ?? '', 'set', key, key)).to.equal('OK\n');
      let checked = '';
      await cluster.waitFor('all nodes know the leaders', 10_000, async () => {
        checked = await cli('--cluster', 'check', `127.0.0.1:${port}`).catch(String);
        return checked.includes('All nodes agree about slots configuration');
      });
      expect(checked).to.contain('4 keys in 3 masters').and.contain('All 16384 slots covered');
      const load = [
        '--cluster',
        '-p',
        port ?? '',
        '-t',
        'set,get',
        '-n',
        '300',
        '-c',
        '6',
        '--csv',
      ];
      const { stdout } = await run('redis-benchmark', load);
      expect(stdout)
        .to.match(/"SET","[\d.]+"/)
        .and.match(/"GET","[\d.]+"/);
    }));
});
