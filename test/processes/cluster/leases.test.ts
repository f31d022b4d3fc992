import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect } from 'chai';
import type { LeaseId } from '../../../proto/messages.js';
import { connect, formatLeaseId, QuorateClient } from '../../../src/client/index.js';
import { transactionPaths } from '../../../src/router/forwarding/peer-forwarder.js';
import { slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, leaderOf, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const value = bytes('v');
const hourMs = 3_600_000;

/** Counts the keys and leases of a tag, at one moment. */
async function countKeys(client: QuorateClient, tag: string): Promise<number> {
  const request = { prefix: bytes(`{${tag}}`), slot: slotOf(bytes(tag)), collections: true };
  let count = 0;
  for await (const { kvs = [] } of client.scan(request)) count += kvs.length;
  return count;
}

describe('leases in a cluster', function () {
  this.timeout(120_000);
  let running: RunningCluster;
  let restored: LocalCluster | undefined;
  let client: QuorateClient;
  let quorate: QuorateCommand;

  const findShard = (tag: string): Promise<number> => ownerOf(client, slotOf(bytes(tag)));

  async function findFollower(tag: string): Promise<ReturnType<LocalCluster['node']>> {
    const leader = await leaderOf(running.cluster, await findShard(tag));
    return running.cluster.node(leader === 1 ? 2 : 1);
  }

  /** Grants `{tag}lease` and attaches keys to it, through a node that does not lead its shard. */
  async function grantWithKeys(
    tag: string,
    ttlMs: number,
    count: number,
    onGranted?: (lease: LeaseId) => void,
  ): Promise<LeaseId> {
    const { clientAddress } = await findFollower(tag);
    const key = bytes(`{${tag}}lease`);
    const { lease } = await client.at(clientAddress, rpc.grant, { key, ttlMs }, {});
    if (!lease) throw new Error(`no lease for ${tag}`);
    onGranted?.(lease);
    const [first, second, ...others] = Array.from({ length: count }, (_, n) => ({
      put: { key: bytes(`{${tag}}${n}`), value, lease },
    }));
    if (first) await client.at(clientAddress, rpc.put, first.put, {});
    if (second) await client.at(clientAddress, rpc.txn, { then: [second] }, {});
    if (others.length > 0) await client.at(clientAddress, rpc.batch, { operations: others }, {});
    expect(await countKeys(client, tag)).to.equal(count + 1);
    return { key, revision: lease.revision };
  }

  before(async () => {
    const flags = { 'redis-flush': 'true' };
    running = await startCluster({ nodes: 3, shards: 2, redis: true, flags });
    ({ client } = running);
    quorate = new QuorateCommand(running.cluster.endpoints);
  });

  after(async () => {
    await restored?.stop();
    await running.stop();
  });

  // This test comes first, so that the metric counts only its lease.
  it('D570: keeps the remaining time of a lease through a transfer and a migration', async () => {
    const { cluster } = running;
    const sentMs = performance.now();
    const lease = await grantWithKeys('left', hourMs, 1);
    const shard = await findShard('left');
    const readUsedMs = async (): Promise<number> => {
      const { clientAddress } = await findFollower('left');
      const { remainingMs = 0 } = await client.at(clientAddress, rpc.showLease, { lease }, {});
      expect(hourMs - remainingMs).to.be.at.most(performance.now() - sentMs + 1);
      return hourMs - remainingMs;
    };
    const countResumed = async (): Promise<number> => {
      const pages = cluster.nodes.map(async ({ httpAddress }) =>
        (await fetch(`http://${httpAddress}/metrics`)).text(),
      );
      const counts = (await Promise.all(pages))
        .join('')
        .matchAll(/^quorate_leases_resumed_total\S* (\d+)/gm);
      return [...counts].reduce((sum, [, count]) => sum + Number(count), 0);
    };
    const to = (await leaderOf(cluster, shard)) === 1 ? 2 : 1;
    await cluster.waitFor('a second of the TTL', 60_000, async () => (await readUsedMs()) > 1000);
    const slot = slotOf(lease.key);
    const moves = [
      () => quorate.expect(`shard transfer-leader ${shard} --to ${to}`, 0, /./),
      async () =>
        ended(
          running,
          await migrate(client, { source: shard, target: 3 - shard, first: slot, last: slot }),
        ),
    ];
    for (const move of moves) {
      const resumed = await countResumed();
      await move();
      await cluster.waitFor(
        'a resumed timer',
        60_000,
        async () => (await countResumed()) > resumed,
      );
      expect(await readUsedMs()).to.be.above(1000);
    }
    await quorate.expect(argv`lease show ${formatLeaseId(lease)}`, 0, /1 key, 3\d{6} ms left/);
    await client.revoke({ lease });
  });

  it('renews leases of several shards in one call, each with its own result', async () => {
    const [a, b] = [await grantWithKeys('a', hourMs, 3), await grantWithKeys('b', 2 * hourMs, 3)];
    expect(await findShard('a')).not.to.equal(await findShard('b'));
    const { clientAddress } = await findFollower('a');
    await client.at(clientAddress, rpc.revoke, { lease: a }, {});
    expect(await countKeys(client, 'a')).to.equal(0);
    const leases = [await grantWithKeys('a', hourMs, 0), a, b, { ...b, revision: 0 }];
    for (const endpoint of running.cluster.endpoints) {
      const { results = [] } = await client.at(endpoint, rpc.renew, { leases }, {});
      const found = results.map(({ error, ttlMs }) => error?.code ?? ttlMs);
      expect(found).to.deep.equal([hourMs, 'KV_LEASE_GONE', 2 * hourMs, 'KV_INVALID']);
    }
    const gone = await errorOf(client.at(clientAddress, rpc.revoke, { lease: a }, {}));
    expect(gone).to.include({ code: 'KV_LEASE_GONE', outcome: 'notApplied' });
  });

  it('D571: names a key that holds a lock without a lease in the status of the cluster', async () => {
    const key = bytes('lock/{report}/note');
    await client.put({ key, value });
    const { clientAddress } = running.cluster.node(1);
    const request = { name: 'report', id: 'a'.repeat(24) };
    const waiting = client.at(clientAddress, rpc.lock, request, { timeoutMs: 45_000 });
    const refusal = await errorOf(
      client.at(clientAddress, rpc.tryLock, { ...request, id: 'b'.repeat(24) }, {}),
    );
    expect(refusal.message).to.include('"lock/{report}/note"');
    await quorate.expect(
      'cluster status',
      0,
      /node 1: the key "lock\/\{report\}\/note" holds a lock/,
    );
    await client.delete({ key });
    await waiting;
    await client.at(clientAddress, rpc.unlock, request, {});
  });

  it('shows the TTL of a lease and the keys that are still attached, through every node', async () => {
    const lease = await grantWithKeys('s', hourMs, 100);
    await client.put({ key: bytes('{s}0'), value });
    await client.delete({ key: bytes('{s}1') });
    // The two writes have the same revision, and the second detaches the key.
    const put = { key: bytes('{s}2'), value };
    await client.txn({ then: [{ put: { ...put, lease } }, { put }] });
    const attached = Array.from({ length: 97 }, (_, n) => `{s}${n + 3}`).sort();
    for (const endpoint of running.cluster.endpoints) {
      const { ttlMs, keys = [] } = await client.at(endpoint, rpc.showLease, { lease }, {});
      expect([ttlMs, keys.map(text)]).to.deep.equal([hourMs, attached]);
    }
    await quorate.expect(
      `slot pin --prefix {s} --shard ${3 - (await findShard('s'))} --wait`,
      0,
      /./,
    );
    expect((await client.showLease({ lease })).keys?.map(text)).to.deep.equal(attached);
    await client.revoke({ lease });
    const next = await client.grant({ key: lease.key, ttlMs: hourMs });
    expect((await client.showLease({ lease: next.lease })).keys ?? []).to.deep.equal([]);
    for (const gone of [lease, { ...lease, key: put.key }, { ...lease, key: bytes('absent') }])
      expect(await errorOf(client.showLease({ lease: gone }))).to.include({
        code: 'KV_LEASE_GONE',
      });
  });

  it('shows a lease to Redis clients, who cannot change it but can flush it', async () => {
    const tag = 'redis.db3';
    await grantWithKeys(tag, hourMs, 2);
    const redis = new RedisClient(parsePort((await findFollower(tag)).redisPlainAddress ?? ''));
    const reads = [
      'SELECT 3',
      'TYPE lease',
      'EXISTS lease',
      'MGET 0 lease',
      'KEYS *',
      'SCAN 0 TYPE lease',
    ];
    expect(await redis.askAll(reads)).to.deep.equal([
      'OK',
      'lease',
      1,
      ['v', null],
      ['0', '1', 'lease'],
      ['0', ['lease']],
    ]);
    const rejected = [
      ...['GET', 'DUMP', 'INCR', 'PERSIST', 'HGETALL'].map((name) => `${name} lease`),
      ...['DEL', 'RENAME', 'COPY'].flatMap((name) => [`${name} 0 lease`, `${name} lease 0`]),
      'SET lease x',
      'MSET 0 x lease x',
      'EXPIRE lease 1',
      "EVAL return(redis.call('del','0','lease')) 0",
    ];
    for (const command of rejected)
      expect(await redis.ask(command), command).to.match(/^-WRONGTYPE/);
    expect(await redis.ask('GET 0')).to.equal('v');
    // A key of database 0 in the same slot makes FLUSHDB delete key by key.
    await client.put({ key: bytes(`other{${tag}}`), value });
    expect(await redis.ask('FLUSHDB')).to.equal('OK');
    expect(await countKeys(client, tag)).to.equal(0);
    expect(await redis.ask('FLUSHALL')).to.equal('OK');
    expect(await countKeys(client, 'b')).to.equal(0);
    redis.close();
  });

  it('ends a lease with its keys in other databases when its own database is flushed', async () => {
    const redis = new RedisClient(parsePort(running.cluster.node(1).redisPlainAddress ?? ''));
    for (const [database, tag, otherTag] of [
      [4, 'redis.db4', 'zero'],
      [0, 'zero', 'redis.db4'],
    ] as const) {
      const lease = await grantWithKeys(tag, hourMs, 1);
      await client.put({ key: bytes(`{${otherTag}}leased`), value, lease });
      expect(await redis.askAll([`SELECT ${database}`, 'FLUSHDB'])).to.deep.equal(['OK', 'OK']);
      expect([await countKeys(client, tag), await countKeys(client, otherTag)]).to.eql([0, 0]);
    }
    redis.close();
  });

  it('does not serve the calls between shards on the client port', async () => {
    for (const path of Object.values(transactionPaths)) {
      const { clientAddress } = running.cluster.node(1);
      const refusal = await errorOf(client.at(clientAddress, { ...rpc.showLease, path }, {}, {}));
      expect(refusal.code, path).to.equal('KV_UNIMPLEMENTED');
    }
  });

  it('shows watchers the keys of a lease, but not the lease', async () => {
    const lease = await grantWithKeys('w', hourMs, 1);
    const events: string[] = [];
    for await (const event of client.watch({ prefix: '{w}', current: true })) {
      events.push('kv' in event ? `${event.kind} ${text(event.kv.key)}` : event.kind);
      if (events.length === 4) break;
      if (event.kind !== 'synced') continue;
      await client.renew({ leases: [lease] });
      await client.revoke({ lease });
      await client.put({ key: bytes('{w}end'), value });
    }
    expect(events).to.deep.equal(['put {w}0', 'synced', 'delete {w}0', 'put {w}end']);
  });

  it('omits a lease and its keys from a dump, and revokes it with its prefix only on request', async () => {
    await grantWithKeys('c', hourMs, 2);
    await quorate.expect(
      argv`kv dump ${join(running.directory, 'dump')} --prefix {c}`,
      0,
      /attached to leases: 2\n0 records/,
    );
    await quorate.expect('kv del --prefix {c}l', 0, /0 keys deleted\n.*in place: 1; add --leases/);
    expect(await countKeys(client, 'c')).to.be.at.least(2);
    await quorate.expect('kv del --prefix {c}l --leases', 0, /\b1\b/);
    expect(await countKeys(client, 'c')).to.equal(0);
  });

  it('keeps the lease of an updated key in any slot, and does not bring back a key whose lease ends', async () => {
    const kv = connect({ endpoints: running.cluster.endpoints, timeoutMs: 20_000 });
    try {
      const lease = await grantWithKeys('u', hourMs, 3);
      await kv.update('{v}far', () => 'v', { lease: formatLeaseId(lease) });
      const keys = ['{u}0', '{u}1', '{u}2', '{v}far'];
      for (const key of keys) expect(await kv.update(key, (old) => `${old}w`)).to.equal('vw');
      expect(await kv.redis('GET', '{v}far')).to.equal('vw');
      for (const sorted of [false, true]) {
        const { value: entry } = await kv.list({ prefix: '{v}far', sorted, limit: 1 }).next();
        expect(entry && entry.lease && formatLeaseId(entry.lease)).to.equal(formatLeaseId(lease));
      }
      await kv.update('{u}2', () => 'detached', { ttlMs: hourMs });
      const late = kv.update('{u}0', () => client.revoke({ lease }).then(() => 'late'));
      expect(await errorOf(late)).to.include({ code: 'KV_LEASE_GONE' });
      expect(await kv.getMany(keys)).to.deep.equal([undefined, undefined, 'detached', undefined]);
    } finally {
      kv.close();
    }
  });

  it('D915: keeps the lease of counters in other slots, through a migration and a backup', async () => {
    const lease = await grantWithKeys('n', hourMs, 0);
    const names = ['{m}one', '{m}batch', '{m}txn', '{o}txn', '{m}set', '{o}set', '{m}large'];
    for (const name of names) await client.put({ key: bytes(name), value: bytes('1'), lease });
    const add = (name: string) => ({ increment: { key: bytes(name), delta: 1 } });
    await client.increment(add('{m}one').increment);
    await client.batch([add('{m}batch')]);
    await client.txn({ then: [add('{m}txn'), add('{o}txn')] });
    const redis = new RedisClient(parsePort((await findFollower('m')).redisPlainAddress ?? ''));
    const lines = ['MSETEX 2 {m}set 2 {o}set 2 KEEPTTL', 'SETRANGE {m}large 2000000 x'];
    lines.push('INCR {m}one', 'INCR {o}txn', 'MULTI', 'INCR {m}txn', 'APPEND {o}set 0', 'EXEC');
    const replies = await redis.askAll(lines).finally(() => redis.close());
    expect(replies).to.deep.equal([1, 2_000_001, 3, 3, 'OK', 'QUEUED', 'QUEUED', [3, 2]]);
    const [slot, source] = [slotOf(bytes('m')), await findShard('m')];
    const spec = { source, target: 3 - source, first: slot, last: slot };
    await ended(running, await migrate(client, spec));
    const { keys = [] } = await client.showLease({ lease });
    expect(keys.map((key) => text(key))).to.have.members(names);
    const backups = join(running.directory, 'counters');
    await quorate.expect(argv`backup create ${backups}`, 0, /is complete/);
    await quorate.expect(argv`backup cat ${backups} --prefix {m}`, 0, /attached to leases: 5/);
    await client.revoke({ lease });
    expect([await countKeys(client, 'm'), await countKeys(client, 'o')]).to.deep.equal([0, 0]);
  });

  it('does not make a leased key permanent if it vanishes between two attempts of an update', async () => {
    const kv = connect({ endpoints: running.cluster.endpoints, timeoutMs: 20_000 });
    try {
      const lease = await kv.lease('{retried}lease', { ttlMs: hourMs });
      await kv.put('{retried}0', 'v', { lease: lease.id });
      const update = kv.update('{retried}0', async (old) => {
        if (old === undefined) await lease.revoke();
        else await kv.delete('{retried}0');
        return 'late';
      });
      expect(await errorOf(update)).to.include({ code: 'KV_LEASE_GONE' });
      expect(await kv.get('{retried}0')).to.equal(undefined);
    } finally {
      kv.close();
    }
  });

  it('grants under a random key by default, and warns of a key that looks like a TTL', async () => {
    const grants = await Promise.all([
      quorate.expect('lease grant --ttl 1h', 0, /^lease\/\w+@\d+\ngranted for 3600000 ms\n$/),
      quorate.expect('lease grant 60 --ttl 1h', 0, /'60' is the key.*--ttl 60s/),
    ]);
    for (const { out } of grants) await client.revoke({ lease: out.trim() });
  });

  it('omits the attached keys when it prints a backup', async () => {
    // The lease is outside the prefix that is printed.
    const lease = await grantWithKeys('e', hourMs, 0);
    const put = (name: string, id?: LeaseId): Promise<unknown> =>
      client.put({ key: bytes(`{e}key/${name}`), value, lease: id });
    await Promise.all([put('attached', lease), put('detached', lease), put('plain'), put('late')]);
    const backups = join(running.directory, 'printed');
    await Promise.all([put('detached'), put('late', lease)]);
    await quorate.expect(argv`backup create ${backups}`, 0, /is complete/);
    const { out, err } = await quorate.expect(argv`backup cat ${backups} --prefix {e}key/`, 0, /./);
    expect(out.match(/(?<=key\/)\w+/g)).to.deep.equal(['detached', 'plain']);
    expect(err).to.contain('attached to leases: 2');
    await client.revoke({ lease });
  });

  it('D159: rejects a pin that divides the queue of a lock, but not one that separates a lease from its keys', async () => {
    const lease = await grantWithKeys('d', hourMs, 1);
    const pin = (key: string, isPrefix = false): Promise<unknown> =>
      client.changeCluster({ kind: 'pinKeys', key: btoa(key), isPrefix, shard: 1 });
    expect((await errorOf(pin('lock/{d}/1', true))).message).to.contain('pin the prefix lock/{d} ');
    await quorate.expect(`slot pin {d}lease --shard ${3 - (await findShard('d'))} --wait`, 0, /./);
    await client.put({ key: bytes('{d}late'), value, lease });
    await client.revoke({ lease });
    expect(await countKeys(client, 'd')).to.equal(0);
  });

  it('L1: ends leases with all their keys, and not early, after a migration, a pin, a restart and a restore', async () => {
    const { cluster, directory } = running;
    const [ttlMs, tags] = [4000, ['migrated', 'pinned']];
    const renewedMs = new Map<string, number>();
    const renewals: Promise<void>[] = [];
    let isRenewing = true;
    // Each lease is renewed on its own and from its grant on, so that no slow step can end it.
    const keepRenewing = async (tag: string, lease: LeaseId): Promise<void> => {
      for (; isRenewing; await sleep(100)) {
        const sentMs = performance.now();
        const { results = [] } = await client.renew({ leases: [lease] });
        if (!results[0]?.error) renewedMs.set(tag, sentMs);
      }
    };
    const backups = join(directory, 'backups');
    try {
      for (const tag of tags) {
        const lease = await grantWithKeys(tag, ttlMs, 100, (granted) =>
          renewals.push(keepRenewing(tag, granted)),
        );
        await client.put({ key: bytes(`elsewhere/${tag}`), value: bytes('1'), lease });
        await client.increment({ key: bytes(`elsewhere/${tag}`), delta: 1 });
      }
      const [slot, source] = [slotOf(bytes('migrated')), await findShard('migrated')];
      await ended(
        running,
        await migrate(client, { source, target: 3 - source, first: slot, last: slot }),
      );
      await quorate.expect(
        `slot pin --prefix {pinned} --shard ${3 - (await findShard('pinned'))} --wait`,
        0,
        /./,
      );
      await quorate.expect(argv`backup create ${backups}`, 0, /is complete/);
      await quorate.expect('cluster check', 0, /./);
    } finally {
      isRenewing = false;
      await Promise.all(renewals);
    }
    const { revision } = await client.put({ key: bytes('fence{pinned}'), value });
    const leader = await leaderOf(cluster, await findShard('migrated'));
    await cluster.kill(leader);
    cluster.startNode(leader);
    const waitForEnd = (at: QuorateClient, tag: string): Promise<void> =>
      cluster.waitFor(`the end of lease ${tag}`, 60_000, async () => {
        const count = await countKeys(at, tag);
        expect(count).to.be.oneOf([0, 101]);
        if (count === 0)
          expect(performance.now() - (renewedMs.get(tag) ?? NaN)).to.be.at.least(ttlMs);
        return count === 0 && !(await at.get({ key: bytes(`elsewhere/${tag}`) })).found;
      });
    const restore = async (): Promise<void> => {
      const options = { nodes: 1, directory: join(directory, 'new'), basePort: 0 };
      const fresh = await LocalCluster.prepare({
        launcher: warmHosts,
        ...options,
        flags: { 'cluster-id': 'new' },
      });
      restored = fresh;
      fresh.startNode(1);
      await fresh.waitFor('the node answers', 30_000, async () => !!(await fresh.status(1)));
      const command = argv`backup restore ${backups} --shards 1 --replicas 1`;
      await new QuorateCommand(fresh.endpoints).expect(command, 0, /20\d keys/);
      const other = new QuorateClient({ endpoints: fresh.endpoints, timeoutMs: 20_000 });
      try {
        expect((await other.put({ key: bytes('fence{pinned}'), value })).revision).to.be.above(
          revision,
        );
        await Promise.all(tags.map((tag) => waitForEnd(other, tag)));
      } finally {
        other.close();
      }
    };
    await Promise.all([restore(), ...tags.map((tag) => waitForEnd(client, tag))]);
    expect(text((await client.get({ key: bytes('fence{pinned}') })).kv?.value)).to.equal('v');
  });
});
