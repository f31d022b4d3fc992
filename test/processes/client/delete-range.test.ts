/** Tests counts, deletions and pages of ranges, and reads in transactions, on three real nodes. */
import { expect } from 'chai';
import { connect, SessionToken, type KvConnection } from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { rpc } from '../../../src/wire/rpc.js';
import { bytes, errorOf } from '../../client/support/fake-cluster.js';

const timeoutMs = 45_000;
let cluster: TestCluster;
let kv: KvConnection;

async function putKeys(prefix: string, count: number): Promise<readonly string[]> {
  const keys = Array.from({ length: count }, (_, n) => `${prefix}${10_000 + n}`);
  const txn = kv.txn();
  for (const key of keys) txn.put(key, 'v');
  await txn.commit();
  return keys;
}

describe('ranges and transactions of the library on a real cluster', function () {
  this.timeout(180_000);
  before(async () => {
    cluster = await startCluster({ nodes: 3, shards: 3 });
    kv = connect({ endpoints: cluster.endpoints, timeoutMs });
  });
  after(async () => {
    kv?.close();
    await cluster?.close();
  });

  describe('deleteRange()', testDeletion);
  describe('reads', testReads);
});

function testDeletion(): void {
  it('deletes across shards, tells a watcher of each key, and lets a bystander write', async () => {
    const keys = await putKeys('log/', 1200);
    const sessionToken = new SessionToken();
    const seen: string[] = [];
    let work: Promise<readonly number[]> | undefined;
    for await (const event of kv.watch({ prefix: 'log/', current: true })) {
      if (event.kind === 'synced')
        work ??= Promise.all([
          kv.deleteRange({ prefix: 'log/', end: 'log/11100', sessionToken }),
          kv.increment('{log/10000}bystander'),
        ]);
      if (event.kind === 'delete' && seen.push(event.key) === 1100) break;
    }
    expect(await work).to.eql([1100, 1]);
    expect(seen.sort()).to.eql(keys.slice(0, 1100));
    expect(sessionToken.toString()).to.have.length.above(1100);
    expect(await kv.count({ prefix: 'log/' })).to.equal(100);
  });

  it('D555: shows a reader all or none of 10,000 tagged keys, through a node that does not lead', async () => {
    await putKeys('{cart}', 10_000);
    const get = { header: { redirect: true, wantLogTime: true }, key: bytes('{cart}') };
    const replies = await Promise.allSettled(
      cluster.endpoints.map((each) => kv.client.at(each, rpc.get, get, {})),
    );
    const follower = cluster.endpoints.find((_, n) => replies[n]?.status === 'rejected') ?? '';
    const deletion = kv.client.at(follower, rpc.deleteRange, { prefix: bytes('{cart}') }, {});
    const readEnds = async (): Promise<number> => {
      const { entries } = await kv.txn().get('{cart}10000').get('{cart}19999').commit();
      return entries.size === 2 ? readEnds() : entries.size;
    };
    const [{ deleted, more }, left] = await Promise.all([deletion, readEnds()]);
    expect([deleted, more, left]).to.eql([10_000, false, 0]);
  });

  it('D557: empties a namespace of collections, chunked strings and leased keys, but keeps its lock', async () => {
    const app = kv.namespace('app:');
    const [lock, lease] = [
      await app.lock('job', { ttlMs: 600_000 }),
      await app.lease({ ttlMs: 600_000 }),
    ];
    await app.put('leased', 'v', { lease: lease.id });
    await kv.put('app;', 'outside');
    await kv.redis('SADD', 'app:set', ...Array.from({ length: 2000 }, (_, n) => `member${n}`));
    await kv.redis('SETBIT', 'app:bits', 40_000_000, 1);
    expect(await app.count()).to.equal(3);
    expect(await app.deleteRange({ all: true })).to.equal(3);
    expect([await kv.redis('SCARD', 'app:set'), await kv.redis('STRLEN', 'app:bits')]).to.eql([
      0, 0,
    ]);
    expect([await kv.get('app;'), await app.tryLock('job')]).to.eql(['outside', undefined]);
    await Promise.all([lock.release(), lease.revoke()]);
  });

  it('D556: reports a lost reply, although another attempt could succeed', async () => {
    await kv.put('lost/1', 'v');
    const proxy = await cluster.proxy();
    const proxied = connect({
      endpoints: cluster.endpoints,
      addressMap: proxy.addressMap,
      timeoutMs,
    });
    try {
      await proxy.dropReply('lost/1', { reconnect: true });
      expect(await errorOf(proxied.deleteRange({ prefix: 'lost/' }))).to.include({
        outcome: 'unknown',
      });
      expect(await proxied.count({ prefix: 'lost/' })).to.equal(0);
    } finally {
      proxied.close();
    }
  });

  it('refuses bounds that would delete more than was meant', async () => {
    const safe = kv.namespace('safe:');
    await safe.txn().put('a', '1').put('b', '2').commit();
    const mistakes = [
      {},
      { prefix: '' },
      { prefix: 'a', end: undefined },
      { prefix: 'a', limit: 1 },
    ];
    for (const mistake of mistakes)
      for (const target of [safe, kv, kv.client])
        expect(await errorOf(target.deleteRange(mistake))).to.include({ code: 'KV_INVALID' });
    expect(await errorOf(kv.deleteRange({ end: 'safe:b' }))).to.include({ code: 'KV_INVALID' });
    expect(await safe.deleteRange({ end: 'b' })).to.equal(1);
  });
}

function testReads(): void {
  it('return a page, and list keys without decoding their values', async () => {
    await putKeys('{page}', 2);
    const { kvs, more } = await kv.client.rangePage({ prefix: '{page}', limit: 1, reverse: true });
    expect([kvs.map(({ key }) => key), more]).to.eql([[bytes('{page}10001')], true]);
    for (const sorted of [true, false]) {
      const first = await kv.namespace('{page}').json().list({ keysOnly: true, sorted }).next();
      expect(first.value).to.eql({
        key: '10000',
        revision: kvs[0]?.revision,
        expiresAtMs: undefined,
      });
    }
  });

  it('return the entries and counters of a transaction, and its entries also if a check fails', async () => {
    const store = kv.namespace('txn:').json<number>();
    await store.put('a', 1);
    const txn = store
      .txn()
      .check('n', 0)
      .increment('n', 5)
      .get('a')
      .put('a', 2)
      .get('n')
      .get('none');
    const [first, second] = [await txn.commit(), await txn.commit()];
    const listValues = ({ entries }: typeof first): string =>
      Array.from(entries, ([key, { value }]) => `${key}=${value}`).join();
    expect([first.succeeded, listValues(first), first.counters.get('n')]).to.eql([
      true,
      'a=1,n=5',
      5,
    ]);
    expect([second.succeeded, listValues(second), second.counters.size]).to.eql([
      false,
      'a=2,n=5',
      0,
    ]);
  });

  it('return entries and counters only if the transaction asks for a value', async () => {
    const store = kv.namespace('asked:');
    expect(await store.txn().increment('n').commit()).to.have.keys(
      'succeeded',
      'revision',
      'revisions',
    );
    const { counters } = await store.txn().incrementAndGet('n', 2).commit();
    expect([...counters]).to.eql([['n', 3]]);
    const { entries } = await store.txn().getMany(['n', 'none']).commit();
    expect(Array.from(entries, ([key, { value }]) => [key, value])).to.eql([['n', '3']]);
    expect((await store.txn().put('a', '1').getMany([]).commit()).entries.size).to.equal(0);
  });

  it('D558: say that a transaction was applied if one of its values cannot be decoded', async () => {
    await kv.put('text', 'no JSON');
    await kv.redis('RPUSH', 'list', 'a');
    for (const txn of [kv.json().txn().get('text'), kv.txn().get('list')]) {
      expect(await errorOf(txn.commit())).to.include({ outcome: 'notApplied' });
      const { fields } = await errorOf(txn.increment('applied').commit());
      expect(fields).to.include({ code: 'KV_WRONG_TYPE', outcome: 'unknown', succeeded: true });
    }
    expect(await kv.get('applied')).to.equal('2');
  });
}
