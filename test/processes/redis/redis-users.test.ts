import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { createSentinel } from 'redis';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { enableAccessControl, createCertificates } from '../../../src/cli/local/secure.js';
import { QuorateClient } from '../../../src/client/index.js';
import { bytes, followerOf, leaderOf } from '../support/fixture.js';
import { warmHosts } from '../support/node-hosts.js';

const messageOf = (work: Promise<unknown>): Promise<string> => work.then(String, String);

describe('Redis users who are each restricted to a key prefix, connected to a follower', function () {
  this.timeout(120_000);
  const tokens = new Map<string, string>();
  const opened: Redis[] = [];
  let directory: string;
  let cluster: LocalCluster;
  let ca: Buffer;
  let shop: Redis;
  let hr: Redis;

  async function connect(user: string, node: number): Promise<Redis> {
    const port = Number(cluster.node(node).redisPlainAddress?.split(':').at(-1));
    const redis = new Redis({
      port,
      host: '127.0.0.1',
      tls: { ca },
      username: user,
      password: tokens.get(user) ?? '',
      lazyConnect: true,
      retryStrategy: () => null,
    });
    opened.push(redis);
    // A new user reaches each node after a short delay. A failed login also rejects the commands
    // below, so this event can be ignored.
    redis.on('error', () => undefined);
    await cluster.waitFor(`node ${node} to know user ${user}`, 30_000, async () => {
      if (redis.status === 'wait' || redis.status === 'end') await messageOf(redis.connect());
      return (await messageOf(redis.acl('WHOAMI'))) === user;
    });
    return redis;
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-redis-users-'));
    const certificates = await createCertificates(directory);
    ca = readFileSync(join(certificates.user, 'ca.crt'));
    const flags = { tls: certificates.node };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 3,
      shards: 1,
      redis: true,
      basePort: 0,
      directory,
      flags,
    });
    await enableAccessControl(cluster, certificates);
    const admin = new QuorateClient({ endpoints: cluster.endpoints, tls: certificates.node });
    try {
      for (const name of ['shop', 'hr']) {
        const write = [Buffer.from(name).toString('base64')];
        const read = [...write, Buffer.from('public').toString('base64')];
        const role = { name, read, write, backup: false, operate: false };
        await admin.changeCluster({ kind: 'setRole', ...role });
        await admin.changeCluster({ kind: 'setUser', name, roles: [name] });
        tokens.set(name, (await addToken(admin, name, 1)).token);
      }
      await admin.put({ key: bytes('public{a}'), value: bytes('price') });
    } finally {
      admin.close();
    }
    const follower = await followerOf(cluster);
    [shop, hr] = [await connect('shop', follower), await connect('hr', follower)];
  });

  after(async () => {
    for (const redis of opened) redis.disconnect();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('publish and subscribe within their prefix', async () => {
    const subscriber = await connect('shop', await leaderOf(cluster));
    expect(await messageOf(subscriber.psubscribe('sho*'))).to.include('NOPERM');
    await subscriber.psubscribe('shop:*');
    const received = new Promise((resolve) => {
      subscriber.once('pmessage', (_, channel, message) => {
        resolve([channel, message]);
      });
    });
    expect(await messageOf(hr.publish('shop:news', 'forged'))).to.include('NOPERM');
    await shop.publish('shop:news', 'sale');
    expect(await received).to.deep.equal(['shop:news', 'sale']);
  });

  it('find a master through Sentinel, with TLS and no further permission', async () => {
    const sentinels = [{ host: '127.0.0.1', port: shop.options.port ?? 0 }];
    const login = { username: 'shop', password: tokens.get('shop') ?? '' };
    const ioredis = new Redis({
      name: 'mymaster',
      sentinels,
      sentinelUsername: login.username,
      sentinelPassword: login.password,
      sentinelTLS: { ca },
      enableTLSForSentinelMode: true,
      tls: { ca },
      ...login,
    });
    opened.push(ioredis);
    expect(await ioredis.role()).to.deep.equal(['master', 0, []]);
    expect(await ioredis.subscribe('+switch-master')).to.equal(1);
    expect(await messageOf(ioredis.subscribe('+switch-master', 'hr'))).to.include('NOPERM');
    const options = { ...login, socket: { tls: true, ca } } as const;
    const nodeRedis = await createSentinel({
      name: 'mymaster',
      sentinelRootNodes: sentinels,
      sentinelClientOptions: options,
      nodeClientOptions: options,
    }).connect();
    expect(await nodeRedis.get('public{a}').finally(() => nodeRedis.destroy())).to.equal('price');
  });

  it('D69: keep the order of their messages across transactions', async () => {
    const subscriber = await connect('shop', await followerOf(cluster));
    const heard: string[] = [];
    subscriber.on('message', (_, message: string) => heard.push(message));
    await subscriber.subscribe('shop:order');
    for (let round = 0; round < 20; round++) {
      await shop.multi().del('shop:none').publish('shop:order', 'a').exec();
      await shop.publish('shop:order', 'b');
    }
    await cluster.waitFor('the messages', 30_000, () => Promise.resolve(heard.length === 40));
    expect(heard.join('')).to.equal('ab'.repeat(20));
  });

  it('repeat a large cached script in one transaction', async () => {
    const hash = String(await shop.script('LOAD', `return 7 --${'x'.repeat(20_000)}`));
    const transaction = shop.multi();
    for (let count = 0; count < 300; count++) transaction.evalsha(hash, 1, 'shop:none');
    expect(await transaction.exec()).to.deep.equal(Array.from({ length: 300 }, () => [null, 7]));
  });

  it('copy from a key that they may only read, and scan their prefix', async () => {
    expect(await shop.copy('public{a}', 'shop{a}')).to.equal(1);
    expect(await shop.keys('shop*')).to.deep.equal(['shop{a}']);
    const pages: unknown[] = await shop.scanStream({ match: 'shop*', count: 10_000 }).toArray();
    expect(pages.flat()).to.deep.equal(['shop{a}']);
    expect(await messageOf(hr.scan(0, 'MATCH', 'shop*'))).to.include('NOPERM');
  });

  it('D111: reach only their own keys and channels from a script, through any node', async () => {
    const call = 'return redis.call(unpack(ARGV))';
    await hr.set('hr{a}', 'salary');
    for (const node of [await followerOf(cluster), await leaderOf(cluster)]) {
      const redis = await connect('shop', node);
      for (const keys of [[], ['shop{a}'], ['shop{b}'], ['shop{b}', 'shop{c}']]) {
        const ask = (...argv: string[]): Promise<string> =>
          messageOf(redis.eval(call, keys.length, ...keys, ...argv));
        expect(await ask('get', 'public{a}')).to.equal('price');
        expect(await ask('rpush', 'shop:list{a}', '')).to.match(/^\d$/);
        expect(await ask('publish', 'shop:none', 'x')).to.match(/^\d$/);
        for (const line of [
          'get hr{a}',
          'set public{a} 0',
          'publish hr:news x',
          'sort shop:list{a} by nosort get hr*{a}',
        ])
          expect(await ask(...line.split(' ')), line).to.include("NOPERM user 'shop' may not");
      }
      const check =
        'return {redis.acl_check_cmd("get", ARGV[1]), redis.acl_check_cmd("del", ARGV[1])}';
      expect(await redis.eval(check, 1, 'shop{a}', 'public{a}')).to.deep.equal([1, null]);
      const sorted = redis.sort('shop:list{a}', 'GET', 'hr*{a}');
      expect(await messageOf(sorted)).to.include('NOPERM');
    }
    await shop.del('shop:list{a}');
  });

  it("can neither change nor flush each other's scripts (D64)", async () => {
    const change =
      'local _, f = xpcall(function() error("math.max = math.min", 0) end, loadstring) f()';
    expect(await messageOf(shop.eval(change, 1, 'shop{a}'))).to.include('readonly table');
    expect(await messageOf(shop.script('FLUSH'))).to.include('NOPERM');
    const store = 'redis.call("set", KEYS[1], string.format("%d", math.max(1, 4102444800000)))';
    await hr.eval(store, 1, 'hr:limit');
    expect(await hr.get('hr:limit')).to.equal('4102444800000');
  });
});
