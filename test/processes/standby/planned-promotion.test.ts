import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { GrantReply } from '../../../proto/messages.js';
import { parsePort } from '../../../src/testing/ports.js';
import { rpc } from '../../../src/wire/rpc.js';
import { statusToError } from '../../../src/wire/status.js';
import { connectTo, framed, RawCall, waitUntil } from '../../api/client-port.js';
import { bytes } from '../support/fixture.js';
import { withLoad } from '../support/background-load.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';
import {
  askRedis,
  checkHealth,
  follow,
  get,
  put,
  waitMs,
  waitUntilApplied,
  waitUntilReady,
} from './standby-sites.js';

const message = /cluster 'standby' is a standby, and serves no keys until it is promoted/;

// Each test continues with the clusters that the previous one left.
describe('a standby of real nodes', function () {
  this.timeout(240_000);
  let sites: RecoverySites;
  let primary: Site;
  let standby: Site;
  let points: RunningCommand;
  let agent: RunningCommand;
  let lease: GrantReply['lease'];

  before(async () => {
    sites = new RecoverySites();
    const options = { nodes: 1, redis: true, flags: { 'redis-flush': 'true' } };
    primary = await sites.startPrimary({ ...options, shards: 2 });
    await askRedis(primary, ['SET early 1', 'SET removed 1', 'RPUSH list a']);
    [points, standby] = await Promise.all([
      sites.takePoints(primary),
      sites.startEmptyNodes('standby', options),
    ]);
    agent = follow(sites, standby, 3);
  });
  after(() => sites.stop());

  it('follows the restore points, and is ready and healthy', async () => {
    await askRedis(primary, ['DEL removed', 'RPUSH list b']);
    await waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));
    await waitUntilReady(standby, 1);
    await standby.quorate.expect('cluster status', 0, /is a standby of prod\/.*\nIt has applied/);
    await agent.waitFor(
      'the node serves',
      async () => (await checkHealth(standby, '')) === 'SERVING',
    );
    expect(await checkHealth(standby, 'quorate.v1.KV')).to.equal('NOT_SERVING');
  });

  it('refuses gRPC clients with KV_UNAVAILABLE, and names itself', async () => {
    const { client, cluster } = standby;
    const [key, address] = [bytes('early'), cluster.node(1).clientAddress];
    const options = { timeoutMs: 5000 };
    const requests = {
      get: () => client.get({ key }, options),
      put: () => client.put({ key, value: key }, options),
      'put without the library': () => client.at(address, rpc.put, { key, value: key }, {}),
      scan: () => client.scan({}, options).next(),
      range: () => client.range({}, options).next(),
      count: () => client.countRange({ prefix: key }, options),
      deleteRange: () => client.deleteRange({ prefix: key }, options),
      watch: () => client.watch({ key }, options)[Symbol.asyncIterator]().next(),
      lease: () => client.grant({ key, ttlMs: 10_000 }, options),
      leader: () => client.leader('election', options),
      command: () => client.command(key, ['GET', key], options),
    };
    const refusal = { code: 'KV_UNAVAILABLE', outcome: 'notApplied', message };
    await Promise.all(
      Object.entries(requests).map(([name, send]) =>
        rejects(send(), refusal).catch((cause: unknown) => {
          throw new Error(`${name}: ${String(cause)}`, { cause });
        }),
      ),
    );
  });

  it('refuses Redis clients with CLUSTERDOWN, but lets them connect', async () => {
    const refused = ['GET early', 'SET a 1', 'BLPOP list 0', 'EVAL return(1) 0', 'WATCH early'];
    refused.push('SCAN 0', 'KEYS *', 'RANDOMKEY', 'DBSIZE', 'FLUSHALL', 'FLUSHDB');
    for (const port of ['redisPlainAddress', 'redisAddress'] as const) {
      for (const [n, reply] of (await askRedis(standby, refused, port)).entries())
        expect(reply, refused[n])
          .to.match(/^-CLUSTERDOWN /)
          .and.to.match(message);
      const replies = await askRedis(standby, ['PING', 'INFO', 'MULTI', 'GET a', 'EXEC'], port);
      expect(replies.join()).to.match(/^PONG,# Server[^]*,OK,-CLUSTERDOWN .*,-EXECABORT/);
    }
  });

  const namePrimary = (site = primary): readonly string[] =>
    argv`--primary ${site.cluster.node(1).clientAddress} --timeout 45s`;
  const promote = (site?: Site): readonly string[] => [
    ...argv`standby promote ${sites.location} --planned`,
    ...namePrimary(site),
  ];
  const reopen = (): readonly string[] => ['standby', 'reopen', ...namePrimary()];

  it('lets a closed primary take points and name the way forward, and reopens it', async () => {
    await standby.quorate.expect(promote(standby), 2, /--primary names another cluster/);
    const { identity } = await standby.client.topology();
    const session = connectTo(parsePort(primary.cluster.node(1).clientAddress));
    const request = framed(rpc.watch.request.encode({ key: bytes('idle') }));
    const watch = new RawCall(session, rpc.watch.path, request);
    await waitUntil('the watch has begun', () => watch.bytes > 0);
    await primary.client.changeCluster({ kind: 'closeCluster', standby: identity });
    await watch.closed;
    session.destroy();
    expect(statusToError(watch.headers, '').message).to.include('this cluster is closed');
    for (const reply of await askRedis(primary, ['GET early', 'SET early 2']))
      expect(reply).to.match(/^-CLUSTERDOWN this cluster is closed/);
    await primary.quorate.expect('cluster status', 0, /was closed on [^]*quorate standby reopen/);
    await sites.waitForFreshPoint(points);
    await standby.quorate.expect(reopen(), 0, /^the primary serves clients again/);
    await put(primary, 'reopened', '1');
  });

  it('loses no acknowledged write in a planned promotion under writes, and continues the fencing tokens', async () => {
    const lock = await primary.client.lock('lock');
    await lock.release();
    ({ lease } = await primary.client.grant({ key: bytes('lease'), ttlMs: 600_000 }));
    await primary.client.put({ key: bytes('leased'), value: bytes('1'), lease });
    await put(primary, 'last', 'write');
    // Keys, fields and leases go on expiring while the command runs.
    for (let n = 1; n <= 8; n++) {
      const [key, ttlMs] = [bytes(`lease${n}`), 1000 * (n + 1)];
      const { lease } = await primary.client.grant({ key, ttlMs });
      await primary.client.put({ key: bytes(`leased${n}`), value: key, lease });
      const fields = [
        `HSETEX all PX ${ttlMs} FIELDS 1 ${n} 1`,
        `HSETEX one${n} PX ${ttlMs} FIELDS 1 a 1`,
      ];
      expect(await askRedis(primary, [`SET lock${n} 1 PX ${ttlMs}`, ...fields])).to.eql([
        'OK',
        1,
        1,
      ]);
    }
    // The counters are in both shards. A refused write must have had no effect either.
    const writes = [
      'INCR {a}n',
      'HINCRBY all n 1',
      'EVAL redis.call("INCR",KEYS[1]);return(redis.call("INCR",KEYS[2])) 2 {a}t {b}t',
    ];
    const acknowledged = [0, 0, 0];
    const write = async (): Promise<void> => {
      for (const [n, reply] of (await askRedis(primary, writes)).entries())
        if (typeof reply === 'number') acknowledged[n] = reply;
    };
    await withLoad({ perSecond: 20 }, write, async (load) => {
      await load.waitForSteps();
      await standby.quorate.expect(promote(), 0, /^promoted at point \d+, taken at /);
      await load.waitForSteps();
    });
    expect(acknowledged).not.to.include(0);
    const counters = await askRedis(standby, ['GET {a}n', 'HGET all n', 'GET {a}t', 'GET {b}t']);
    expect(counters.map(Number)).to.eql([...acknowledged, acknowledged[2]]);
    await standby.quorate.expect(reopen(), 2, /has finished\. The primary stays closed/);
    const replies = await askRedis(standby, ['MGET early removed last leased', 'LRANGE list 0 -1']);
    expect(replies).to.eql([
      ['1', null, 'write', '1'],
      ['a', 'b'],
    ]);
    const next = await standby.client.lock('lock');
    await next.release();
    expect(next.fence).to.be.above(lock.fence + 1_000_000_000);
    await agent.waitForOutput(/was promoted at point \d+.*no longer needed/);
    await standby.cluster.waitFor('the KV service serves', waitMs, async () => {
      return (await checkHealth(standby, 'quorate.v1.KV')) === 'SERVING';
    });
  });

  it('keeps the leases of the primary', async () => {
    await standby.client.revoke({ lease });
    await standby.cluster.waitFor('the key of the lease is deleted', waitMs, async () => {
      return (await get(standby, 'leased')) === undefined;
    });
  });
});
