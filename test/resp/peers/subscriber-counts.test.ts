import { expect } from 'chai';
import { KiB } from '../../../src/runtime/bytes.js';
import { peerTimeoutMs } from '../../../src/resp/peers/peer-calls.js';
import {
  checkIntervalMs,
  idleAfterChecks,
} from '../../../src/resp/peers/subscription-replicator.js';
import type { Subscriber } from '../../../src/resp/pubsub/broker.js';
import { RemoteSubscriptions } from '../../../src/resp/pubsub/remote-subscriptions.js';
import type { RedisValue } from '../../support/redis-client.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { PeerNetwork } from '../support/peer-network.js';

const createSubscriber = (): Subscriber => ({
  version: 2,
  defaultDatabase: 0,
  login: { mayRead: () => true },
  pushMessage: () => undefined,
});

describe('the subscriber counts of the plain port', () => {
  let network: PeerNetwork;
  const ask = (node: number, command: string): Promise<RedisValue> =>
    network.client(node).ask(command);
  const countRemote = (node: number, channel: string): number =>
    network.node(node).broker.remote.countSubscribers('channel', Buffer.from(channel));

  beforeEach(async () => {
    network = new PeerNetwork();
    await network.start([1, 2, 3]);
  });
  afterEach(() => network.close());

  it('cover the cluster in PUBLISH, SPUBLISH, transactions, scripts and PUBSUB', async () => {
    for (const node of [1, 2, 2]) await ask(node, 'SUBSCRIBE news');
    for (const node of [1, 3]) await ask(node, 'PSUBSCRIBE n*');
    await ask(2, 'PSUBSCRIBE sport*');
    await ask(3, 'SSUBSCRIBE news');
    const expected = {
      'PUBLISH news x': 5,
      'PUBLISH none x': 2,
      'SPUBLISH news x': 1,
      "EVAL return(redis.call('publish','news','x')) 1 key": 5,
      'PUBSUB NUMSUB news other': ['news', 3, 'other', 0],
      'PUBSUB SHARDNUMSUB news': ['news', 1],
      'PUBSUB CHANNELS': ['news'],
      'PUBSUB CHANNELS x*': [],
      'PUBSUB SHARDCHANNELS': ['news'],
      'PUBSUB NUMPAT': 2,
    };
    for (const node of [1, 2, 3]) {
      const client = network.client(node);
      expect(await client.askAll(Object.keys(expected))).to.deep.equal(Object.values(expected));
      expect((await client.askAll(['MULTI', 'PUBLISH news x', 'EXEC']))[2]).to.deep.equal([5]);
    }
  });

  it('cover only the node on a port without peers, as the cluster port is', async () => {
    await network.start([4], { peers: undefined });
    await ask(1, 'SUBSCRIBE news');
    expect(countRemote(4, 'news')).to.equal(1);
    const replies = await network
      .client(4)
      .askAll(['PUBLISH news x', 'PUBSUB NUMSUB news', 'PUBSUB CHANNELS']);
    expect(replies).to.deep.equal([0, ['news', 0], []]);
  });

  it('D600: include a subscription or its end by the time that it is confirmed', async () => {
    const client = network.client(1);
    await ask(1, 'SUBSCRIBE other');
    network.delaysMs.set(2, 300);
    for (const [command, count] of [
      ['SUBSCRIBE news', 1],
      ['UNSUBSCRIBE news', 0],
    ] as const) {
      const calls = network.callCount;
      const counted = client.ask(command).then(() => countRemote(2, 'news'));
      await network.waitForCalls(calls + 2);
      await network.advance(300);
      expect(await counted).to.equal(count);
    }
  });

  it('D600: are complete in the first PUBLISH of a node that restarts or joins', async () => {
    await ask(1, 'SUBSCRIBE news');
    await network.kill(2);
    await ask(3, 'SUBSCRIBE news');
    for (const node of [2, 4]) {
      network.delaysMs.set(node, 200);
      await network.start([node]);
      const client = network.client(node);
      const [, receivers] = [await client.ask('PING'), client.ask('PUBLISH news x')];
      await network.advance(600);
      expect(await receivers).to.equal(2);
    }
  });

  it('D801: let an idle node take a subscriber only after the messages for which no reply has waited', async () => {
    const isIdle = (): boolean => network.node(2).broker.remote.isIdle(1);
    const client = network.client(1);
    for (let round = 0; round < 2; round++) {
      expect(isIdle()).to.equal(true);
      let deliver = (): void => undefined;
      network.deliveries.set(2, new Promise((resolve) => (deliver = resolve)));
      const calls = network.callCount;
      const confirmed = client.ask('SUBSCRIBE news');
      await network.waitForCalls(calls + 2);
      await network.advance(100);
      expect([isIdle(), network.node(1).broker.hasSubscribers]).to.deep.equal([false, false]);
      deliver();
      expect(await confirmed).to.deep.equal(['subscribe', 'news', 1]);
      await network.advance(idleAfterChecks * checkIntervalMs);
      await client.ask('UNSUBSCRIBE news');
      await network.advance((idleAfterChecks - 1) * checkIntervalMs);
      expect(isIdle()).to.equal(false);
      await network.advance(checkIntervalMs);
    }
  });

  it('need no call for a message, and none at all without subscribers', async () => {
    const idleCalls = network.callCount;
    await network.advance(3 * checkIntervalMs);
    expect(network.callCount).to.equal(idleCalls);
    await ask(1, 'SUBSCRIBE news');
    const calls = network.callCount;
    const replies = await network.client(2).askAll(Array<string>(100).fill('PUBLISH news x'));
    expect([new Set(replies), network.callCount]).to.deep.equal([new Set([1]), calls]);
  });

  it('send a pipeline of subscriptions in few calls', async () => {
    const calls = network.callCount;
    const commands = Array.from({ length: 1000 }, (_, n) => `SUBSCRIBE room${n}`);
    const replies = await network.client(1).askAll(commands);
    expect(replies.at(-1)).to.deep.equal(['subscribe', 'room999', 1000]);
    expect(await ask(2, 'PUBSUB CHANNELS')).to.have.length(1000);
    expect(network.callCount - calls).to.be.below(500);
  });

  it('drop the subscribers of a node that has died, restarted or left', async () => {
    await network.start([4]);
    for (const node of [2, 3, 4]) await ask(node, 'SUBSCRIBE news');
    await network.kill(2);
    await network.advance(checkIntervalMs);
    expect(await ask(1, 'PUBLISH news x')).to.equal(2);
    await network.kill(3);
    await network.start([3]);
    expect(await ask(1, 'PUBLISH news x')).to.equal(1);
    network.members.delete(4);
    await network.announceTopology();
    expect(await ask(1, 'PUBLISH news x')).to.equal(0);
  });

  it('D602: wait only once for a node that hangs, and catch up when it returns', async () => {
    await ask(3, 'SUBSCRIBE news');
    network.pause(3);
    const calls = network.callCount;
    const confirmed = ask(1, 'SUBSCRIBE news');
    await network.waitForCalls(calls + 2);
    await network.advance(peerTimeoutMs);
    expect(await confirmed).to.deep.equal(['subscribe', 'news', 1]);
    await network.advance(checkIntervalMs);
    // The clock stands still, so this would never be confirmed if it waited.
    await ask(1, 'SUBSCRIBE news');
    expect(await ask(2, 'PUBLISH news x')).to.equal(2);
    await network.resume(3);
    await network.advance(checkIntervalMs);
    for (const node of [1, 2, 3]) expect(await ask(node, 'PUBLISH news x')).to.equal(3);
  });

  it('D602: do not wait again for a node that stays slow', async () => {
    network.delaysMs.set(3, 2 * peerTimeoutMs);
    const calls = network.callCount;
    const confirmed = ask(1, 'SUBSCRIBE news');
    await network.waitForCalls(calls + 2);
    await network.advance(peerTimeoutMs);
    await confirmed;
    network.delaysMs.set(3, peerTimeoutMs / 2);
    await network.advance(4 * peerTimeoutMs);
    expect(countRemote(3, 'news')).to.equal(1);
    expect(await ask(1, 'SUBSCRIBE news')).to.deep.equal(['subscribe', 'news', 1]);
  });

  it('omit what exceeds their memory, and include it once there is room', async () => {
    network.remoteBytesMax = 64 * KiB;
    await network.start([4]);
    const { broker } = network.node(1);
    const subscriber = createSubscriber();
    const names = Array.from({ length: 3000 }, (_, n) => Buffer.from(`room${n}`));
    for (const name of names) broker.subscribe('channel', name, subscriber);
    await network.clock.settle();
    expect([countRemote(4, 'room0'), countRemote(4, 'room2999')]).to.deep.equal([1, 0]);
    expect([countRemote(2, 'room2999'), network.truncated]).to.deep.equal([1, [1]]);
    for (const name of names.slice(0, -1)) broker.unsubscribe('channel', name, subscriber);
    await network.advance(2 * checkIntervalMs);
    expect([countRemote(4, 'room0'), countRemote(4, 'room2999')]).to.deep.equal([0, 1]);
  });

  it('converge after random subscriptions, pauses, delays and restarts', async () => {
    const random = createSeededRandom();
    const pick = (count: number): number => Math.floor(random() * count);
    const subscribers = Array.from({ length: 3 }, createSubscriber);
    const channels = ['a', 'b', 'c', 'd'];
    for (let round = 0; round < 20; round++) {
      for (let step = 0; step < 20; step++) {
        const [node, action] = [1 + pick(3), pick(20)];
        const name = Buffer.from(channels[pick(4)] ?? '');
        const subscriber = subscribers[pick(3)] ?? createSubscriber();
        if (action < 8) network.node(node).broker.subscribe('channel', name, subscriber);
        else if (action < 13) network.node(node).broker.unsubscribe('channel', name, subscriber);
        else if (action < 15) network.delaysMs.set(node, pick(3000));
        else if (action < 16) await network.kill(node).then(() => network.start([node]));
        else if (action < 17) await network.resume(node).then(() => network.pause(node));
        else await network.advance(pick(2000));
      }
      network.delaysMs.clear();
      for (const node of [1, 2, 3]) await network.resume(node);
      await network.advance(6000);
      for (const channel of channels) {
        const local = [1, 2, 3].map((node) =>
          network.node(node).broker.countSubscribers('channel', Buffer.from(channel)),
        );
        const total = local.reduce((sum, count) => sum + count);
        const totals = local.map((count, n) => count + countRemote(n + 1, channel));
        expect(totals, `round ${round}`).to.deep.equal([total, total, total]);
      }
    }
  });
});

describe('the replica of remote subscriber counts', () => {
  const name = Buffer.from('news');
  let remote: RemoteSubscriptions;
  /** Returns whether the batch was accepted, and the count afterwards. */
  const receive = (stream: number, sequence: number, count: number, isCopied = true): unknown => [
    remote.receive({ nodeId: 2, stream, sequence, counts: [{ kind: 0, name, count }], isCopied })
      .isAccepted,
    remote.countSubscribers('channel', name),
  ];

  beforeEach(() => {
    remote = new RemoteSubscriptions({ bytesMax: KiB, onFull: () => expect.fail('it is full') });
  });

  it('D601: rejects a batch of an older stream, a repeated one, and one after a gap', () => {
    expect(receive(5, 0, 1)).to.deep.equal([true, 1]);
    expect(receive(4, 0, 9)).to.deep.equal([false, 1]);
    expect(receive(5, 0, 9)).to.deep.equal([false, 1]);
    expect(receive(5, 2, 9)).to.deep.equal([false, 1]);
    expect(receive(5, 1, 2)).to.deep.equal([true, 2]);
  });

  it('keeps the old counts until a new copy is complete', () => {
    receive(1, 0, 1);
    expect(receive(2, 0, 7, false)).to.deep.equal([true, 1]);
    expect(receive(2, 1, 8)).to.deep.equal([true, 8]);
  });
});
