import { createHash } from 'node:crypto';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { freePorts, parsePort } from '../../../src/testing/ports.js';
import { isInstalled, RealRedis } from '../../resp/support/real-redis.js';
import { bytes, followerOf, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { QuorateCommand, type Ended } from '../support/quorate-command.js';

const messageOf = (work: Promise<unknown>): Promise<string> => work.then(String, String);

describe('numbered Redis databases on three nodes', function () {
  this.timeout(120_000);
  const opened: Redis[] = [];
  let fixture: RunningCluster;
  let plainPort: number;

  const connect = (db: number, port = plainPort, protocol: 2 | 3 = 2): Redis => {
    const redis = new Redis({ host: '127.0.0.1', port, db, protocol });
    // A failed command also rejects its promise, so this event can be ignored.
    redis.on('error', () => undefined);
    opened.push(redis);
    return redis;
  };
  const run = (...args: readonly string[]): Promise<Ended> =>
    new QuorateCommand().run([...args, '-e', fixture.cluster.endpoints.join(',')]);
  const readKeyspace = async (redis: Redis): Promise<unknown> =>
    (await redis.info('keyspace')).match(/db\d+:keys=\d+/g);

  before(async () => {
    fixture = await startCluster({ redis: true, shards: 2, flags: { 'redis-flush': 'true' } });
    const { cluster } = fixture;
    plainPort = parsePort(cluster.node(await followerOf(cluster)).redisPlainAddress ?? '');
  });
  beforeEach(() => connect(0).flushall());
  afterEach(() => {
    for (const redis of opened.splice(0)) redis.disconnect();
  });
  after(() => fixture.stop());

  it('are counted and flushed separately, and gRPC clients see their prefixes', async () => {
    const [zero, one, two] = [connect(0), connect(1), connect(2, plainPort, 3)];
    await zero.mset('a', '0', 'b', '0', 'a{redis.db1}', '0');
    await one.mset(Array.from({ length: 2000 }, (_, n) => [`key${n}`, '1']).flat());
    await two.multi().hset('job', 'id', 7).rpush('queue', 7).exec();
    expect(text((await fixture.client.get({ key: bytes('{redis.db1}key5') })).kv?.value)).to.equal(
      '1',
    );
    expect(await Promise.all([zero, one, two].map((each) => each.dbsize()))).to.deep.equal([
      3, 2000, 2,
    ]);
    expect(await readKeyspace(one)).to.deep.equal(['db0:keys=3', 'db1:keys=2000', 'db2:keys=2']);
    await one.flushdb();
    expect(await readKeyspace(one)).to.deep.equal(['db0:keys=3', 'db2:keys=2']);
    await zero.flushdb();
    expect(await readKeyspace(one)).to.deep.equal(['db2:keys=2']);
    await zero.set('a', '0');
    await two.flushdb();
    expect(await readKeyspace(one)).to.deep.equal(['db0:keys=1']);
  });

  it('keep the script of an EVAL on the node that forwards it, for use with the next leader', async () => {
    for (const { node, redisPlainAddress = '' } of fixture.cluster.nodes) {
      const redis = connect(1, parsePort(redisPlainAddress));
      const script = `return redis.call('incr', KEYS[1]) -- through node ${node}`;
      await redis.eval(script, 1, 'count');
      const hash = createHash('sha1').update(script).digest('hex');
      expect(await redis.script('EXISTS', hash), `node ${node}`).to.deep.equal([1]);
    }
  });

  it('cannot be selected on the cluster port', async () => {
    const redis = connect(0, parsePort(fixture.cluster.node(1).redisAddress ?? ''));
    expect(await messageOf(redis.select(1))).to.contain('SELECT is not allowed in cluster mode');
    expect(await redis.select(0)).to.equal('OK');
  });

  it('D107: move to another shard only as a whole, with their blocked clients', async () => {
    const [producer, consumer] = [connect(3), connect(3)];
    await producer.mset('a', '1', 'b', '2');
    const popped = consumer.blpop('first', 'second', 0);
    const shard = getDatabaseSlot(3) < 8192 ? '2' : '1';
    for (const part of [['{redis.db3}a'], ['--prefix', '{redis.db3}a'], ['{redis.db3}']]) {
      const { code, err } = await run('slot', 'pin', ...part, '--shard', shard);
      expect(err).to.contain('pin the prefix {redis.db3} instead');
      expect(code).not.to.equal(0);
    }
    const pinned = await run('slot', 'pin', '--prefix', '{redis.db3}', '--shard', shard, '--wait');
    expect(pinned.code, pinned.err).to.equal(0);
    expect([await producer.dbsize(), await producer.keys('*')]).to.deep.equal([2, ['a', 'b']]);
    await producer.rpush('second', 'job');
    expect(await popped).to.deep.equal(['second', 'job']);
    await producer.flushdb();
    expect(await producer.dbsize()).to.equal(0);
  });

  it('are all imported from redis-server', async function () {
    if (!isInstalled) this.skip();
    const [port = 0] = await freePorts(1);
    const source = await RealRedis.start(['--port', String(port), '--databases', '20']);
    const importFrom = (path: string, ...flags: readonly string[]): Promise<Ended> =>
      run(
        'redis',
        'import',
        `redis://127.0.0.1:${port}${path}`,
        '--to',
        fixture.cluster.node(1).redisAddress ?? '',
        ...flags,
      );
    try {
      const [zero, one] = [connect(0, port), connect(1, port)];
      const elements = Array.from({ length: 12_000 }, (_, n) => n);
      await zero.set('a', '0');
      await one
        .multi()
        .set('a', '1', 'EX', 1000)
        .rpush('long', ...elements)
        .set('old', '1')
        .exec();
      await connect(4).set('own', '4');
      const first = await importFrom('');
      expect([first.code, first.out], first.err).to.deep.equal([
        0,
        '4 keys copied\n4 keys equal\n',
      ]);
      const target = connect(1);
      expect([await connect(0).get('a'), await target.get('a')]).to.deep.equal(['0', '1']);
      expect(await target.llen('long')).to.equal(elements.length);
      await one.del('old');
      await connect(17, port).set('beyond', '1');
      const second = await importFrom('', '--replace', '--delete');
      expect(second.out).to.contain('1 key only in Quorate, deleted: {redis.db1}old');
      expect(second.err).to.contain('1 key in database 17');
      expect(second.err).to.contain('database 4 is empty in the source');
      expect(second.code).to.equal(3);
      await connect(17, port).del('beyond');
      // Database 4 is now the only difference, and it counts only if it has a selected key.
      expect((await importFrom('', '--replace', '--delete')).code).to.equal(3);
      expect((await importFrom('', '--replace', '--delete', '--match', 'a')).code).to.equal(0);
      expect((await importFrom('', '--replace', '--delete', '--match', '[ao]*')).code).to.equal(3);
      expect((await importFrom('/0', '--to-database', '5', '--partial')).code).to.equal(0);
      expect(await readKeyspace(target)).to.deep.equal([
        'db0:keys=1',
        'db1:keys=2',
        'db4:keys=1',
        'db5:keys=1',
      ]);
    } finally {
      for (const redis of opened) redis.disconnect();
      source.close();
    }
  });

  it('stand in for database 0 on a node with --redis-plain-database, which cluster check reports', async () => {
    const { cluster } = fixture;
    await cluster.terminate(3);
    cluster.startNode(3, { 'redis-plain-database': '6' });
    await cluster.waitFor(
      'node 3 to answer',
      30_000,
      async () => (await cluster.status(3))?.redisAddress === cluster.node(3).redisAddress,
    );
    expect((await run('cluster', 'check')).out).to.contain('0 on node 1, 0 on node 2, 6 on node 3');
    await connect(0, parsePort(cluster.node(3).redisPlainAddress ?? '')).set('a', '6');
    expect(await connect(6).get('a')).to.equal('6');
  });
});
