/** Tests the lock RPCs as users run them: with plain grpc-js, through nodes that do not lead. */
import { randomUUID } from 'node:crypto';
import { Client, credentials, status, type ServiceError } from '@grpc/grpc-js';
import { expect } from 'chai';
import type { LockReply, LockRequest } from '../../../proto/messages.js';
import type { RpcMethod } from '../../../proto/rpc-method.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { runningJoinsPerLockMax } from '../../../src/locks/join-scheduler.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { allLinks } from '../../../src/testing/network/network.js';
import { rpc } from '../../../src/wire/rpc.js';
import { chooseSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, followerOf, startCluster, text, type RunningCluster } from '../support/fixture.js';

/** With this TTL, no lock is lost on a slow machine, and no renewal wakes a waiter. */
const createRequest = (name: string): LockRequest => ({ name, id: randomUUID(), ttlMs: 600_000 });
const readStatus = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'OK',
    ({ code }: ServiceError) => status[code],
  );

describe('the lock RPCs', function () {
  this.timeout(300_000);
  const network = new LoopbackNetwork();
  const channels = new Map<number, Client>();
  let running: RunningCluster;

  before(async () => {
    running = await startCluster({
      network,
      redis: true,
      hasDefaultTimers: true,
      flags: { 'redis-flush': 'true' },
    });
  });
  afterEach(() => {
    for (const channel of channels.values()) channel.close();
    channels.clear();
  });
  after(() => running.stop());

  /** Sends all calls for a node on one connection. */
  function call<Q extends object, R extends object>(
    node: number,
    method: RpcMethod<Q, R>,
    request: Q,
  ): Promise<R> {
    const { clientAddress } = running.cluster.node(node);
    const options = { 'grpc.use_local_subchannel_pool': 1 };
    const channel =
      channels.get(node) ?? new Client(clientAddress, credentials.createInsecure(), options);
    channels.set(node, channel);
    return new Promise((resolve, reject) => {
      channel.makeUnaryRequest(
        method.path,
        (message: Q) => Buffer.from(method.request.encode(message)),
        (message) => method.reply.decode(message),
        request,
        { deadline: Date.now() + defaultLimits.timeoutMsMax },
        (error, reply) => (reply === undefined ? reject(error) : resolve(reply)),
      );
    });
  }

  /** Repeats Lock whenever its wait reaches the deadline, as kv.proto tells callers to. */
  function waitForLock(node: number, request: LockRequest): Promise<LockReply> {
    return call(node, rpc.lock, request).catch((error: ServiceError) => {
      if (error.code !== status.DEADLINE_EXCEEDED) throw error;
      return waitForLock(node, request);
    });
  }

  function waitForWaiters(node: number, count: number): Promise<void> {
    const { cluster } = running;
    return cluster.waitFor(`${count} waiters`, 60_000, async () => {
      const metrics = await (
        await fetch(`http://${cluster.node(node).httpAddress}/metrics`)
      ).text();
      return metrics.includes(`quorate_queue_length{queue="lock_waiters"} ${count}\n`);
    });
  }

  function waitForTickets(name: string, count: number): Promise<void> {
    return running.cluster.waitFor(`${count} tickets`, 60_000, async () => {
      let found = 0;
      for await (const { kvs = [] } of running.client.range({ prefix: `lock/{${name}}/` }))
        found += kvs.length;
      return found === count;
    });
  }

  it('K1: gives the lock to each of many simultaneous waiters in turn, and serves bystanders meanwhile', async () => {
    const waiters = chooseSize({ small: 3 * runningJoinsPerLockMax, full: 1000 });
    const node = await followerOf(running.cluster);
    const opener = createRequest('crowd');
    const fences = [(await call(node, rpc.lock, opener)).fence];
    const contend = async (): Promise<void> => {
      const request = createRequest('crowd');
      fences.push((await waitForLock(node, request)).fence);
      await call(node, rpc.unlock, request);
    };
    const contenders = Promise.all(Array.from({ length: waiters }, contend));
    await Promise.race([contenders, waitForTickets('crowd', waiters + 1)]);
    const key = bytes('{crowd}bystander');
    await call(node, rpc.put, { key, value: key });
    expect((await running.client.get({ key })).found).to.equal(true);
    expect(await readStatus(call(node, rpc.tryLock, createRequest('quiet')))).to.equal('OK');
    expect(fences).to.have.length(1);
    await Promise.all([contenders, call(node, rpc.unlock, opener)]);
    expect(fences)
      .to.deep.equal([...new Set(fences)].sort((a, b) => a - b))
      .and.have.length(waiters + 1);
  });

  it('lets exactly one of 32 tries on three nodes win, again and again', async () => {
    for (let round = 0; round < 3; round++) {
      const requests = Array.from({ length: 32 }, () => createRequest('tries'));
      const results = await Promise.all(
        requests.map((each, n) => readStatus(call(1 + (n % 3), rpc.tryLock, each))),
      );
      expect(results.filter((each) => each !== 'FAILED_PRECONDITION')).to.deep.equal(['OK']);
      for (const winner of requests.filter((_, n) => results[n] === 'OK'))
        await call(1, rpc.unlock, winner);
    }
  });

  it('passes the lock on when its holder stops renewing it, and rejects the former guard', async () => {
    const request = { ...createRequest('expiring'), ttlMs: 2000 };
    const former = await call(1, rpc.lock, request);
    const next = await call(2, rpc.lock, createRequest('expiring'));
    const isGuardTrue = async ({ guard }: LockReply): Promise<boolean> =>
      (await call(3, rpc.txn, { compare: guard ? [guard] : [] })).succeeded;
    expect([await isGuardTrue(former), await isGuardTrue(next)]).to.deep.equal([false, true]);
    expect(await readStatus(call(3, rpc.keepLock, { ...request, fence: former.fence }))).to.equal(
      'NOT_FOUND',
    );
  });

  it('ends holders and waiters with FLUSHALL, after which fences still rise', async () => {
    const holder = createRequest('flushed');
    const { fence } = await call(1, rpc.lock, holder);
    const waiting = readStatus(call(2, rpc.lock, createRequest('flushed')));
    await waitForTickets('flushed', 2);
    const redis = new RedisClient(
      Number(running.cluster.node(1).redisPlainAddress?.split(':').at(-1)),
    );
    expect(await redis.ask('FLUSHALL').finally(() => redis.close())).to.equal('OK');
    expect(await waiting).to.equal('NOT_FOUND');
    expect(await readStatus(call(1, rpc.keepLock, { ...holder, fence }))).to.equal('NOT_FOUND');
    expect((await call(1, rpc.tryLock, createRequest('flushed'))).fence).to.be.above(fence);
  });

  it('keeps a queue whose pin separates the tickets from their leases', async () => {
    const { client, cluster } = running;
    const [holder, waiter] = [createRequest('pinned'), createRequest('pinned')];
    const { fence } = await call(1, rpc.lock, holder);
    const waiting = call(2, rpc.lock, waiter);
    await waitForTickets('pinned', 2);
    const key = Buffer.from('lock/{pinned}/').toString('base64');
    await client.changeCluster({ kind: 'pinKeys', key, isPrefix: true, shard: 1 });
    await cluster.waitFor(
      'the pin',
      30_000,
      async () => (await client.topology()).pins[0]?.state === 'pinned',
    );
    const last = call(3, rpc.lock, createRequest('pinned'));
    await call(3, rpc.keepLock, { ...holder, fence });
    await call(3, rpc.unlock, holder);
    const second = await waiting;
    await call(1, rpc.unlock, waiter);
    expect(second.fence).to.be.within(fence + 1, (await last).fence - 1);
  });

  /** Checks that a fault of a node ends its waiting calls, and that their repetition elsewhere keeps their place. */
  async function expectFailover(
    name: string,
    node: number,
    inject: () => Promise<unknown>,
  ): Promise<void> {
    const other = 1 + (node % 3);
    const [holder, waiter] = [
      createRequest(name),
      { ...createRequest(name), value: bytes('first value') },
    ];
    const { fence: knownFence } = await call(node, rpc.lock, holder);
    const waiting = [
      call(node, rpc.lock, waiter),
      call(node, rpc.getLeader, { name, knownFence }),
    ].map(readStatus);
    await Promise.all([waitForTickets(name, 2), waitForWaiters(node, 2)]);
    await inject();
    expect(await Promise.all(waiting)).to.deep.equal(['UNAVAILABLE', 'UNAVAILABLE']);
    await call(other, rpc.unlock, holder);
    await call(other, rpc.lock, { ...waiter, value: bytes('second value') });
    expect(text((await call(other, rpc.getLeader, { name })).value)).to.equal('first value');
  }

  it('sends its waiters to another node when it is cut off', async () => {
    const node = await followerOf(running.cluster);
    const links = allLinks(running.cluster.ids).filter(
      ({ from, to }) => from === node || to === node,
    );
    await expectFailover('isolated', node, () => network.cut(links)).finally(() => network.cut([]));
    await running.cluster.waitUntilReady(30_000);
  });

  async function expectStreamsRemain(name: string, node: number): Promise<void> {
    const holder = createRequest(name);
    const { fence } = await call(node, rpc.lock, holder);
    const length = defaultLimits.streamsMax + 1;
    const observers = Array.from({ length }, () =>
      call(node, rpc.getLeader, { name, knownFence: fence }),
    );
    await waitForWaiters(node, length);
    await call(node, rpc.keepLock, { ...holder, fence });
    await call(node, rpc.unlock, holder);
    expect((await Promise.all(observers)).map((leader) => leader.fence)).to.deep.equal(
      Array(length).fill(0),
    );
  }

  it('D380: serves the holder on a connection with more waiting calls than it had streams', () =>
    expectStreamsRemain('lean', 1));

  it('sends its waiters to another node when it stops', () =>
    expectFailover('stopped', 1, () => running.cluster.terminate(1)));

  it('D380: leaves streams for the holder with the grpc-js server too', async () => {
    const { cluster } = running;
    if (cluster.isRunning(1)) await cluster.terminate(1);
    cluster.startNode(1, { http2: 'node' });
    await cluster.waitUntilReady(30_000);
    await expectStreamsRemain('grpc-js', 1);
  });
});
