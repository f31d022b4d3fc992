import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import {
  connect,
  KvError,
  slotOf,
  type KeyValueMessage,
  type KvConnection,
  type ListOptions,
  type Lock,
} from '../../../src/client/index.js';
import { getLockCalls } from '../../../src/client/coordination/lock-calls.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { withLoad } from '../support/background-load.js';
import { bytes, leaderOf, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';

describe('locks, elections and leases of the client', function () {
  this.timeout(90_000);
  let running: RunningCluster;
  let kv: KvConnection;

  before(async () => {
    running = await startCluster({ shards: 2 });
  });
  beforeEach(() => {
    kv = connect({ endpoints: running.cluster.endpoints, timeoutMs: 20_000 });
  });
  afterEach(() => {
    kv.close();
  });
  after(() => running.stop());

  async function readQueue(name: string): Promise<readonly KeyValueMessage[]> {
    const queue: KeyValueMessage[] = [];
    for await (const { kvs = [] } of kv.client.scan({ prefix: `lock/{${name}}/` }))
      queue.push(...kvs);
    return queue.sort((one, other) => one.revision - other.revision);
  }

  const untilQueued = (name: string, length: number): Promise<void> =>
    running.cluster.waitFor(
      `${length} contenders`,
      30_000,
      async () => (await readQueue(name)).length === length,
    );

  /** Makes the client queue by itself, as it does when a node has no room for the call. */
  function disableLockRpcs(): void {
    const calls = getLockCalls(kv.client);
    calls.lock = calls.tryLock = () => Promise.resolve('overloaded');
  }

  /** Ends a contender's lease behind its back, as expiry does. */
  async function revokeContender(name: string, position: number): Promise<void> {
    const key = bytes(
      text((await readQueue(name))[position]?.key)?.replace('}/', '}.lease/') ?? '',
    );
    for await (const { kvs = [] } of kv.client.scan({ prefix: key, collections: true }))
      for (const lease of kvs) await kv.client.revoke({ lease });
  }

  /** Reads a counter and writes the next value under the lock, and returns whether that succeeded. */
  async function increment(lock: Lock, key: string): Promise<boolean> {
    const count = Number((await kv.get(key)) ?? 0);
    return (
      await lock
        .txn()
        .put(key, String(count + 1))
        .commit()
    ).succeeded;
  }

  it('D165: gives fifty waiters fifty rising fences, one at a time', async () => {
    const fences: number[] = [];
    const contend = async (): Promise<void> => {
      const lock = await kv.client.lock('fifty');
      fences.push(lock.fence);
      expect(await increment(lock, '{fifty}count')).to.equal(true);
      await lock.release();
    };
    await Promise.all(Array.from({ length: 50 }, contend));
    expect(fences).to.deep.equal([...new Set(fences)].sort((one, other) => one - other));
    expect(await kv.get('{fifty}count')).to.equal('50');
    expect(await readQueue('fifty')).to.deep.equal([]);
  });

  it('D165: keeps a fenced counter exact when its owner is paused', async () => {
    const program = join(import.meta.dirname, 'counter-program.js');
    const child = spawn(process.execPath, [program, running.cluster.endpoints.join()], {
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    try {
      await once(child.stdout, 'data');
      const lock = await kv.lock('paused');
      for (let n = 0; n < 3; n++) await increment(lock, '{paused}count');
      let out = '';
      child.stdout.on('data', (piece: Buffer) => (out += piece.toString()));
      const closed = once(child, 'close');
      // A SIGCONT has no effect if the program has not stopped itself yet.
      await running.cluster.waitFor('the end of the program', 30_000, () =>
        Promise.resolve(!child.kill('SIGCONT')),
      );
      await closed;
      expect(JSON.parse(out)).to.deep.equal({ aborted: true, succeeded: false });
      expect(await increment(lock, '{paused}count')).to.equal(true);
      expect(await kv.get('{paused}count')).to.equal('4');
    } finally {
      child.kill('SIGKILL');
    }
  });

  for (const mode of ['with', 'without'])
    it(`D165: keeps waiting when its predecessor was only a waiter, and queues again when its own lease has ended, ${mode} the lock RPCs`, async () => {
      if (mode === 'without') disableLockRpcs();
      // With this TTL, no renewal reveals the end of a lease.
      const options = { ttlMs: 600_000 };
      const order: string[] = [];
      const contend = async (who: string): Promise<void> => {
        const lock = await kv.lock('gaps', options);
        order.push(`${who} ${await increment(lock, '{gaps}count')}`);
        await lock.release();
      };
      const holder = await kv.lock('gaps', options);
      const waiters = [contend('revoked')];
      await untilQueued('gaps', 2);
      waiters.push(contend('next'));
      await untilQueued('gaps', 3);
      await revokeContender('gaps', 1);
      expect(await kv.tryLock('gaps')).to.equal(undefined);
      expect(await increment(holder, '{gaps}count')).to.equal(true);
      order.push('holder');
      await holder.release();
      await Promise.all(waiters);
      expect(order).to.deep.equal(['holder', 'next true', 'revoked true']);
    });

  it('leaves the queue when the wait is cancelled, bounded or not wanted', async () => {
    const holder = await kv.lock('busy');
    const controller = new AbortController();
    const cancelled = errorOf(kv.lock('busy', { signal: controller.signal }));
    await untilQueued('busy', 2);
    controller.abort();
    expect((await cancelled).code).to.equal('KV_CANCELLED');
    expect((await errorOf(kv.lock('busy', { waitMs: 50 }))).code).to.equal('KV_DEADLINE');
    expect(await kv.tryLock('busy')).to.equal(undefined);
    expect(await readQueue('busy')).to.have.length(1);
    await Promise.all([holder.release(), holder.release()]);
    expect(holder.signal.aborted).to.equal(true);
    expect((await kv.tryLock('busy'))?.fence).to.be.above(holder.fence);
    const closed = errorOf(kv.lock('busy'));
    await untilQueued('busy', 2);
    kv.close();
    expect((await closed).code).to.equal('KV_CANCELLED');
  });

  it('queues again after an outage that lasts longer than the timeout of a request', async () => {
    disableLockRpcs();
    const scan = kv.client.scan.bind(kv.client);
    kv.client.scan = () => {
      kv.client.scan = scan;
      throw new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
    };
    const { fence } = await kv.lock('outage');
    expect((await readQueue('outage')).map(({ revision }) => revision)).to.deep.equal([fence]);
  });

  it('acquires and reads a lock without reading its queue, and lets one of 32 tries win', async () => {
    kv.client.scan = kv.client.watch = () => expect.fail('the client has read the queue');
    const tries = await Promise.all(Array.from({ length: 32 }, () => kv.tryLock('tries')));
    const winners = tries.filter((lock) => lock !== undefined);
    expect(winners).to.have.length(1);
    const waiting = kv.elect('tries', 'next');
    await winners[0]?.release();
    const { fence } = await waiting;
    expect(await kv.leader('tries')).to.deep.equal({ value: 'next', fence });
  });

  it('tells a holder that its key was deleted', async () => {
    const lock = await kv.lock('broken', { ttlMs: 600_000 });
    const lost = once(lock.signal, 'abort');
    await kv.client.delete({ key: lock.guard.key });
    await lost;
    expect(lock.signal.reason).to.have.property('code', 'KV_LEASE_GONE');
    expect(await increment(lock, '{broken}count')).to.equal(false);
  });

  it('rejects bad names and TTLs', async () => {
    const lease = await kv.lease('{good}.lease');
    expect(await errorOf(kv.lease('{good}.lease'))).to.include({ code: 'KV_EXISTS' });
    const calls = [
      ...['', 'a}b', '{a', 7 as unknown as string].map((name) => () => kv.lock(name)),
      ...[0, 999, 1000.5, 86_400_001].map((ttlMs) => () => kv.lock('ttl', { ttlMs })),
      () => kv.lock('wait', { waitMs: 2 ** 31 }),
      () => kv.leader(''),
      () => kv.namespace('a{}').lock('spread'),
      () => kv.put('{good}x', '1', { lease: lease.id, ttlMs: 5000 }),
      () => kv.put('{good}x', '1', { lease: lease as never }),
    ];
    for (const call of calls)
      expect((await errorOf(call())).code, String(call)).to.equal('KV_INVALID');
    expect((await errorOf(kv.lock('x'.repeat(5000)))).code).to.equal('KV_TOO_LARGE');
  });

  it('lists a namespace without its locks, and fills the limit with other entries', async () => {
    const users = kv.namespace('{users}').json<number>();
    const locks = await Promise.all(['1', '2', '3'].map((name) => users.lock(name)));
    for (const key of ['a', 'y', 'z']) await users.put(key, 1);
    const list = async (options: ListOptions): Promise<string> => {
      let keys = '';
      for await (const { key } of users.list(options)) keys += key;
      return keys;
    };
    expect(await list({})).to.equal('ayz');
    expect(await list({ limit: 2 })).to.equal('ay');
    expect(await list({ limit: 1, after: 'a', sorted: true })).to.equal('y');
    expect(await list({ limit: 4, reverse: true })).to.equal('zya');
    await kv.put('{users}bad', '{');
    expect((await errorOf(list({}))).code).to.equal('KV_WRONG_TYPE');
    const skipped: string[] = [];
    expect(await list({ limit: 2, onUndecodable: (_, key) => skipped.push(key) })).to.equal('ay');
    expect(skipped).to.deep.equal(['bad']);
    for (const lock of locks) await lock.release();
  });

  it('elects one leader after another, and shows each to observers', async () => {
    const app = kv.namespace('app/').json<{ host: string }>();
    const observer = app.observeLeader('web');
    expect(await observer.next()).to.deep.equal({ done: false, value: undefined });
    const first = await app.elect('web', { host: 'a' });
    const waiting = app.elect('web', { host: 'b' });
    expect((await observer.next()).value).to.deep.equal({
      value: { host: 'a' },
      fence: first.fence,
    });
    await running.cluster.waitFor('a second candidate', 20_000, async () => {
      const keys = [];
      for await (const { key } of app.list({ prefix: 'lock/{web}/' })) keys.push(key);
      return keys.length === 2;
    });
    expect((await app.leader('web'))?.value).to.deep.equal({ host: 'a' });
    await first.release();
    const second = await waiting;
    expect((await observer.next()).value).to.deep.equal({
      value: { host: 'b' },
      fence: second.fence,
    });
    await second.release();
    expect(await observer.next()).to.deep.equal({ done: false, value: undefined });
    kv.close();
    expect((await observer.next()).done).to.equal(true);
  });

  it('renews a lease, and deletes its keys when it is revoked', async () => {
    const watch = kv.watch({ prefix: '{web}/' });
    await watch.ready;
    const [lease, abandoned] = [
      await kv.lease('{web}.lease/1', { ttlMs: 2000 }),
      await kv.lease('{web}.lease/2', { ttlMs: 2100 }),
    ];
    await kv.txn().put('{web}/1', 'a', { lease: lease.id }).commit();
    await kv.put('{web}/2', 'b', { lease: abandoned.id });
    abandoned.abandon();
    const seen: string[] = [];
    for await (const event of watch) {
      if (event.kind === 'put' || event.kind === 'delete') seen.push(`${event.kind} ${event.key}`);
      if (seen.length === 3) await lease.revoke();
      if (seen.length === 4) break;
    }
    expect(seen).to.deep.equal(['put {web}/1', 'put {web}/2', 'delete {web}/2', 'delete {web}/1']);
    await abandoned.revoke();
  });

  it('keeps a queue whole when its keys are pinned', async () => {
    const holder = await kv.lock('pinned');
    const waiting = kv.lock('pinned');
    await untilQueued('pinned', 2);
    const shard = 3 - (await ownerOf(kv.client, slotOf(bytes('pinned'))));
    const key = Buffer.from('lock/{pinned}').toString('base64');
    await kv.client.changeCluster({ kind: 'pinKeys', key, isPrefix: true, shard });
    await running.cluster.waitFor(
      'the pin',
      30_000,
      async () => (await kv.client.topology()).pins[0]?.shardId === shard,
    );
    expect(await kv.tryLock('pinned')).to.equal(undefined);
    await holder.release();
    expect((await waiting).fence).to.be.above(holder.fence);
  });

  it('keeps a counter, its fences and its watch exact across a migration and a leader kill', async () => {
    const { cluster, client } = running;
    const watch = kv.watch({ key: '{moving}count', current: true });
    await watch.ready;
    const fences: number[] = [];
    let count = 0;
    const incrementUnderLock = async (): Promise<void> => {
      const lock = await kv.lock('moving', { ttlMs: 60_000 });
      fences.push(lock.fence);
      expect(await increment(lock, '{moving}count')).to.equal(true);
      count += 1;
      await lock.release();
    };
    // The load has no pauses, because the lock must have waiters at the migration and at the kill.
    await withLoad({ perSecond: Infinity, workers: 3 }, incrementUnderLock, async (load) => {
      const slot = slotOf(bytes('moving'));
      const source = await ownerOf(client, slot);
      await load.waitForSteps(3);
      await ended(
        running,
        await migrate(client, { source, target: 3 - source, first: slot, last: slot }),
      );
      await load.waitForSteps(3);
      await cluster.kill(await leaderOf(cluster, 3 - source));
      await load.waitForSteps(3);
    });
    expect(fences).to.deep.equal([...new Set(fences)].sort((one, other) => one - other));
    expect(await kv.get('{moving}count')).to.equal(String(count));
    const values: number[] = [];
    for await (const event of watch)
      if (event.kind === 'put' && values.push(Number(event.value)) && event.value === String(count))
        break;
    expect(values).to.deep.equal(Array.from({ length: count }, (_, index) => index + 1));
  });
});
