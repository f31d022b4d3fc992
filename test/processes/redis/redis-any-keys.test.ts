import { expect } from 'chai';
import { Redis } from 'ioredis';
import { slotOf } from '../../../src/slots/slot.js';
import { parsePort } from '../../../src/testing/ports.js';
import { RedisClient } from '../../support/redis-client.js';
import { startLoadForEach } from '../support/background-load.js';
import {
  bytes,
  findRoles,
  followerOf,
  leaderOf,
  startCluster,
  type RunningCluster,
} from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const range = (length: number): number[] => Array.from({ length }, (_, n) => n);

/** Returns four keys, one in each quarter of the slots, and so in each shard. */
function createKeys(name: string): [string, string, string, string] {
  const candidates = range(100).map((n) => `${name}${n}`);
  const find = (quarter: number): string =>
    candidates.find((key) => slotOf(bytes(key)) >> 12 === quarter) ?? '';
  return [find(0), find(1), find(2), find(3)];
}

describe('Redis scripts and commands over any keys, on three nodes with four shards', function () {
  this.timeout(120_000);
  const closers: (() => void)[] = [];
  let fixture: RunningCluster;

  const findPort = (node: number): number =>
    parsePort(fixture.cluster.node(node).redisPlainAddress ?? '');
  function connect(node: number, db = 0): Redis {
    const redis = new Redis({ host: '127.0.0.1', port: findPort(node), db });
    closers.push(() => redis.disconnect());
    return redis;
  }
  function connectRaw(port: number): RedisClient {
    const client = new RedisClient(port);
    closers.push(() => client.close());
    return client;
  }

  before(async () => {
    fixture = await startCluster({ redis: true, shards: 4 });
  });
  afterEach(() => {
    for (const close of closers.splice(0)) close();
  });
  after(() => fixture.stop());

  it('D177: runs a script that leaves its slot once, and reads see all of it or nothing', async () => {
    const keys = createKeys('counter');
    const increment = 'for _, key in ipairs(ARGV) do redis.pcall("incr", key) end';
    const read = 'return redis.call("mget", unpack(ARGV))';
    const clients = fixture.cluster.ids.flatMap((node) => [connect(node), connect(node)]);
    const work = clients.map(async (redis, n) => {
      const declared = n % 2 === 0 ? [] : keys.slice(n % 4, (n % 4) + 1);
      for (const _ of range(10)) {
        await redis.eval(increment, declared.length, ...declared, ...keys);
        const values = await redis.eval_ro(read, declared.length, ...declared, ...keys);
        expect(new Set(values as string[]).size, String(values)).to.equal(1);
      }
    });
    await Promise.all(work);
    expect(await clients[0]?.mget(keys)).to.deep.equal(keys.map(() => '60'));
  });

  it('ranks and lists a large sorted set on every node, while other clients write to it', async () => {
    const [board, , , counter] = createKeys('board');
    const members = range(10_000).map((n) => `player:${n}`);
    const clients = fixture.cluster.ids.map((node) => connect(node));
    await clients[0]?.zadd(board, ...members.flatMap((member, n) => [n, member]));
    const work = clients.map(async (redis, client) => {
      for (const n of range(10)) {
        // Each transaction adds one member below all players, and counts it in another shard.
        const added = redis.multi().incr(counter).zadd(board, -1, `new:${client}:${n}`);
        const replies = await added.zrank(board, `player:${999 * n}`).exec();
        const [count, , rank] = (replies ?? []).map(([error, reply]) => error ?? reply);
        expect(rank).to.equal(999 * n + Number(count));
        expect(await redis.zrevrank(board, `player:${777 * n}`)).to.equal(9999 - 777 * n);
      }
      expect(await redis.zrevrange(board, 0, 9999)).to.deep.equal(members.toReversed());
    });
    await Promise.all(work);
    await clients[0]?.del(board, counter);
  });

  it('keeps a script of the cluster port in its slot, and refuses KEYS there', async () => {
    const [own, other] = createKeys('cluster');
    const leader = await leaderOf(fixture.cluster);
    const cluster = connectRaw(parsePort(fixture.cluster.node(leader).redisAddress ?? ''));
    const script = `EVAL return(redis.call('get',ARGV[1])) 1 ${own} ${other}`;
    expect(await cluster.ask(script)).to.contain('is not in the slot of the other keys');
    expect(await cluster.ask(`MOVE ${own} 1`)).to.equal('-ERR MOVE is not allowed in cluster mode');
    const listing = `EVAL return(redis.call('keys','*')) 1 ${own}`;
    expect(await cluster.ask(listing)).to.contain('spans all slots of database 0');
  });

  it('D185: lists the keys of all shards in scripts and transactions, while others write', async () => {
    const redis = connect(await followerOf(fixture.cluster));
    const names = range(1100).map((n) => `listed:${n}`);
    await redis.mset(names.flatMap((name) => [name, 1]));
    const [a, b] = createKeys('listed:moving');
    await redis.set(a, 1);
    const count = 'return #redis.call("keys", "listed:[0-9]*")';
    const swap = `redis.call("del", KEYS[1]) redis.call("set", KEYS[2], 1) ${count}`;
    const work = fixture.cluster.ids.flatMap((node) => [
      connect(node).eval_ro(count, 0),
      connect(node).eval(swap, 2, a, b),
      connect(node).eval(swap, 2, b, a),
    ]);
    expect(await Promise.all(work)).to.deep.equal(work.map(() => names.length));
    const replies = await redis.multi().del(a, b).set('listed:new', 1).keys('listed:[mn]*').exec();
    expect(replies?.at(-1)).to.deep.equal([null, ['listed:new']]);
    expect(await redis.multi().dbsize().exec()).to.deep.equal([[null, await redis.dbsize()]]);
    const clear = `for _, key in ipairs(redis.call("keys", "listed:*")) do redis.call("del", key) end
      return redis.call("keys", "listed:*")`;
    expect(await redis.eval(clear, 0)).to.deep.equal([]);
    expect(await redis.keys('listed:*')).to.deep.equal([]);
  });

  it("D72: answers a read over several shards with the leaders' time, on every node", async () => {
    const keys = createKeys('ttl');
    const script =
      'local t = {} for i, k in ipairs(KEYS) do t[i] = redis.call("pttl", k) end return t';
    const writer = connect(1);
    for (const key of keys) await writer.set(key, 'v', 'PX', 600_000);
    const writtenMs = Date.now();
    await fixture.cluster.waitFor('time to pass', 5000, () =>
      Promise.resolve(Date.now() > writtenMs + 50),
    );
    for (const node of fixture.cluster.ids)
      for (const ttl of (await connect(node).eval_ro(script, 4, ...keys)) as number[])
        expect(ttl).to.be.within(500_000, 599_955);
  });

  it('takes a large sorted set through all shards and databases, and across a pin', async () => {
    const node = await followerOf(fixture.cluster);
    const [redis, inFive] = [connect(node), connect(node, 5)];
    const [a, b, c, d] = createKeys('scores');
    await redis.zadd(a, ...range(3000).flatMap((n) => [n, `m${n}`]));
    await redis.rename(a, b);
    expect([await redis.copy(b, c), await redis.zinterstore(d, 2, b, c)]).to.deep.equal([1, 3000]);
    expect([await redis.move(d, 5), await redis.exists(a, d)]).to.deep.equal([1, 0]);
    expect(await inFive.zrange(d, -1, -1, 'WITHSCORES')).to.deep.equal(['m2999', '5998']);
    const pinned = `{${b}}hot`;
    const quorate = new QuorateCommand(fixture.cluster.endpoints);
    await quorate.expect(`slot pin ${pinned} --shard 3 --wait`, 0, /pin/);
    await redis.rename(b, pinned);
    expect(await redis.zrank(pinned, 'm2999')).to.equal(2999);
  });

  it('D949: counts a key once while it is renamed, pinned and unpinned', async () => {
    const [a, , , d] = createKeys('roaming');
    const [writer, reader] = [connect(1), connect(2)];
    await writer.set(a, 1, 'EX', 3600);
    const move = `local from = redis.call("exists", KEYS[1]) == 1 and 1 or 2
      return redis.call("rename", KEYS[from], KEYS[3 - from])`;
    const quorate = new QuorateCommand(fixture.cluster.endpoints);
    const count = 'return #redis.call("keys", "roaming*")';
    for (const command of [`slot pin ${a} --shard 3 --wait`, `slot unpin ${a} --wait`]) {
      const state = { isChanging: true };
      const changed = quorate
        .expect(command, 0, /pin|ok/)
        .finally(() => (state.isChanging = false));
      do {
        const replies = await Promise.all([
          reader.eval_ro(count, 0),
          writer.eval(move, 2, a, d),
          reader.eval(count, 0),
        ]);
        expect(replies).to.deep.equal([1, 'OK', 1]);
      } while (state.isChanging);
      await changed;
    }
  });

  it('notifies subscribers and invalidates cached keys of every shard that a script writes', async () => {
    const [a, b, c] = createKeys('cached');
    const [cache, writer] = [connectRaw(findPort(1)), connect(2)];
    await writer.config('SET', 'notify-keyspace-events', 'El');
    await cache.askAll(['HELLO 3', 'CLIENT TRACKING ON', 'SUBSCRIBE __keyevent@0__:rpush']);
    await fixture.cluster.waitFor('all nodes to notify', 10_000, async () => {
      const asked = fixture.cluster.ids.map((node) => connect(node).config('GET', 'notify-*'));
      return (await Promise.all(asked)).every((reply) => String(reply).includes('lE'));
    });
    await cache.ask(`EXISTS ${b} ${c}`);
    await writer.eval('for _, k in ipairs(ARGV) do redis.call("rpush", k, 1) end', 1, a, b, c);
    const pushed: string[] = [];
    await fixture.cluster.waitFor('four messages', 10_000, async () => {
      pushed.push(...(await cache.collect()).map(String));
      return [b, c].every((key) => pushed.filter((each) => each.includes(key)).length === 2);
    });
    const events = pushed.filter((each) => each.startsWith('message'));
    expect(events).to.deep.equal([b, c].map((key) => `message,__keyevent@0__:rpush,${key}`));
  });

  it('D140, D141: applies each job once and without an error while its leader is killed', async () => {
    const { cluster } = fixture;
    const { leader, follower } = await findRoles(cluster);
    const [a, b, c] = createKeys('once');
    const single = `{${a}}list`;
    const script = 'for _, key in ipairs(KEYS) do redis.call("rpush", key, 1) end';
    const listing = `${script} return #redis.call("keys", "once*")`;
    const state = { rounds: 0, pushes: 0 };
    const jobs = range(8).map((n) => {
      const redis = connect(follower);
      return async (): Promise<void> => {
        if (n === 0)
          expect(await redis.eval(listing, 3, a, b, c).finally(() => state.rounds++)).to.equal(3);
        else if (n % 2 === 0) await redis.eval(script, 3, a, b, c).then(() => state.rounds++);
        else await redis.rpush(single, 1).then(() => state.pushes++);
      };
    });
    const pipelines = range(4).map((n) => {
      const redis = connect(follower);
      // Both keys are in the shard whose leader is killed.
      const [[up], [down]] = [createKeys(`up${n}:`), createKeys(`down${n}:`)];
      return async (count: number): Promise<void> => {
        const replies = await redis.pipeline().incr(up).decr(down).exec();
        expect(replies?.flat()).to.deep.equal([null, count, null, -count]);
      };
    });
    const load = startLoadForEach([...jobs, ...pipelines], 100, (step, turn) => step(turn + 1));
    await load.stopAfter(async () => {
      // Jobs must be in flight at the kill.
      await load.withoutPauses(() => cluster.kill(leader));
      await load.waitForSteps(3, 60_000);
    });
    const redis = connect(follower);
    const lengths = await Promise.all([a, b, c, single].map((key) => redis.llen(key)));
    expect(lengths).to.deep.equal([state.rounds, state.rounds, state.rounds, state.pushes]);
  });
});
