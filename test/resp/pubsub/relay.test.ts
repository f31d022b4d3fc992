import { expect } from 'chai';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { ClusterFeatures } from '../../../src/config/level.js';
import { silentLog } from '../../../src/observe/log.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { redisFlowCounts } from '../../../src/observe/keyspace-counts.js';
import { createCommandMethod } from '../../../src/resp/execution/command-service.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { OpenStreams } from '../../../src/resp/pubsub/open-streams.js';
import {
  heartbeatIntervalMs,
  lateAfterMs,
  probeIntervalMs,
  PubSubRelay,
  type PubSubRelayOptions,
  quietAfterMs,
  relayTimeoutMs,
} from '../../../src/resp/pubsub/relay.js';
import {
  RelayWatchdog,
  silenceCheckIntervalMs,
  silentChecksMax,
} from '../../../src/resp/pubsub/relay-watchdog.js';
import {
  connectionLostError,
  type ForwardRequest,
} from '../../../src/router/forwarding/forwarder.js';
import type { UnaryDone, UnaryMethod } from '../../../src/router/calls/unary.js';
import { rpc } from '../../../src/wire/rpc.js';
import { waitUntil } from '../../api/client-port.js';
import type { RedisClient } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';
import { ShardRedis } from '../support/shard-redis.js';
import { seededBytes } from '../../support/seeded-random.js';

const queuedBytesMax = 128 * KiB;

/** With these options, a node always holds its lease and skips nobody. relay-faults.test.ts covers the rest. */
const createLevel8Options = (): Pick<
  PubSubRelayOptions,
  | 'node'
  | 'features'
  | 'openStreams'
  | 'mayNotify'
  | 'listGroups'
  | 'getMembership'
  | 'onMapVersion'
> => ({
  node: 1,
  features: ClusterFeatures.at(8),
  openStreams: new OpenStreams({ read: () => [], write: () => Promise.resolve() }, silentLog, []),
  mayNotify: () => false,
  listGroups: () => [[{ node: 1 }]],
  getMembership: () => 'member',
  onMapVersion: () => undefined,
});

describe('pub/sub messages to another node', () => {
  let here: ShardRedis;
  let there: ShardRedis;
  let relay: PubSubRelay;
  let serve: UnaryMethod;
  let lossCount: number;
  let held: (ForwardRequest & { readonly done: UnaryDone })[];
  let isReader: boolean;
  let isIdle: boolean;
  let subscriber: RedisClient;

  beforeEach(async () => {
    [held, isReader, isIdle] = [[], false, false];
    const broker = new PubSubBroker(() => expect.fail('a message is relayed again'));
    there = await ShardRedis.open({ broker });
    const { router, jobs } = there;
    const host = { ...createTestContext({ broker }), onDenied: () => undefined };
    lossCount = 0;
    const relayWatchdog = new RelayWatchdog(there.served.clock, {
      senders: broker.senders,
      reportLoss: () => void lossCount++,
    });
    serve = createCommandMethod({ ...host, relayWatchdog, router, jobs, limits: defaultLimits });
    relay = new PubSubRelay({
      ...createLevel8Options(),
      calls: { forward: (request, done) => void held.push({ ...request, done }) },
      clock: there.served.clock,
      listPeers: () => [2],
      locateNode: (node) => ({ node, address: 'there' }),
      isReader: () => isReader,
      isIdle: () => isIdle,
      queuedBytesMax,
    });
    here = await ShardRedis.open({
      broker: new PubSubBroker((message) => relay.send(message), relay),
    });
    subscriber = await subscribe('c');
    await pass(10);
  });
  afterEach(() => Promise.all([here.close(), there.close()]));

  async function subscribe(channel: string): Promise<RedisClient> {
    const client = there.client();
    await client.ask(`SUBSCRIBE ${channel}`);
    return client;
  }

  async function pass(ms: number): Promise<void> {
    there.served.clock.jump(ms);
    await there.served.clock.settle();
  }

  function send(...texts: readonly string[]): void {
    for (const text of texts)
      relay.send({ channel: Buffer.from('c'), payload: Buffer.from(text), isSharded: false });
  }

  /** Decides the fates of the next RPCs. */
  async function carry(
    ...fates: readonly ('deliver' | 'loseRequest' | 'loseReply')[]
  ): Promise<void> {
    for (const fate of fates) {
      await waitUntil('an RPC', () => held.length > 0);
      expect(held, 'RPCs in flight').to.have.length(1);
      for (const { request, call, done } of held.splice(0)) {
        if (fate !== 'loseRequest')
          serve(request, call, fate === 'deliver' ? done : () => undefined);
        if (fate !== 'deliver') done(connectionLostError('there', new Error('reset')), undefined);
      }
      await pass(0);
      await pass(probeIntervalMs);
    }
  }

  const hear = async (client = subscriber): Promise<readonly number[]> =>
    (await client.collect()).map((each) => parseInt(String(each).slice('message,c,'.length)));

  for (const [what, command] of [
    ['PUBLISH', 'PUBLISH c'],
    ['a script', "EVAL return(redis.call('publish','c',ARGV[1])) 1 k"],
  ])
    it(`D252: all arrive in order, because ${what} waits for a slow node`, async () => {
      // Replies do not wait for an idle node, so only the length of the queue slows the publisher down.
      isIdle = true;
      const numbers = Array.from({ length: 40 }, (_, n) => n);
      const publisher = here.client();
      const progress = { answered: 0 };
      void (async () => {
        for (const n of numbers) {
          await publisher.ask(`${command} ${n}${'v'.repeat(9000)}`);
          progress.answered++;
        }
      })();
      await waitUntil('a long queue', () => relay.waitForRoom() !== undefined);
      const bystander = here.client();
      for (const n of numbers) expect(await bystander.ask(`HSET k ${n} v`)).to.equal(1);
      expect(progress.answered).to.be.at.most(4);
      const heard: number[] = [];
      while (heard.length < numbers.length) {
        await carry('deliver');
        heard.push(...(await hear()));
      }
      expect(heard).to.deep.equal(numbers);
    });

  /** Sends a pipeline, and returns the list that gets the replies as they arrive. */
  function start(...commands: readonly string[]): readonly unknown[] {
    const [client, replies] = [here.client(), [] as unknown[]];
    for (const command of commands) void client.ask(command).then((reply) => replies.push(reply));
    return replies;
  }

  /** Waits until a message is in flight, and another client has written the publisher's key since. */
  async function waitForBatch(): Promise<void> {
    await waitUntil('an RPC', () => held.length > 0);
    // A job opens the stream with an empty batch before it commits.
    if (held.some(({ request }) => !rpc.command.request.decode(request).commands?.length)) {
      await carry('deliver');
      return waitForBatch();
    }
    expect(await here.client().ask('INCR k')).to.be.a('number');
  }

  for (const commands of [
    ['PUBLISH c 1'],
    ["EVAL return(redis.call('publish','c',1)) 1 k"],
    ['MULTI', 'INCR k', 'PUBLISH c 1', 'EXEC'],
    ['MULTI', 'PUBLISH c 1', 'EXEC'],
  ])
    it(`D800: are acknowledged before the reply to ${commands.join(', ')}, which blocks no key`, async () => {
      const replies = start(...commands);
      await waitForBatch();
      expect(replies.length).to.be.below(commands.length);
      await carry('deliver');
      await waitUntil('the reply', () => replies.length === commands.length);
      expect(await hear()).to.deep.equal([1]);
    });

  it('D800: of a pipeline wait neither for each other, nor delay its later commands', async () => {
    const replies = start('PUBLISH c 1', 'PUBLISH c 2', 'PUBLISH c 3', 'SET after 1');
    const bystander = here.client();
    while ((await bystander.ask('GET after')) === null);
    expect(replies).to.deep.equal([]);
    while (relay.waitUntilDelivered() !== undefined) await carry('deliver');
    await waitUntil('the replies', () => replies.length === 4);
    expect(await hear()).to.deep.equal([1, 2, 3]);
  });

  it('D802: of a connection are acknowledged before its script starts, whose leader may be another node', async () => {
    const replies = start('SELECT 1', 'PUBLISH c 1', "EVAL redis.call('set',KEYS[1],1) 1 after");
    await waitForBatch();
    expect(await here.client().askAll(['SELECT 1', 'INCR k', 'GET after'])).to.deep.equal([
      'OK',
      1,
      null,
    ]);
    await carry('deliver');
    await waitUntil('the replies', () => replies.length === 3);
  });

  it('D803: that stand for lost ones disconnect only the subscribers of their channels', async () => {
    const other = await subscribe('other');
    relay.send({
      channel: Buffer.from('other'),
      payload: Buffer.of(),
      isSharded: false,
      isLost: true,
    });
    send('1');
    await carry('deliver');
    await waitUntil('the disconnect', () => other.socket.readableEnded);
    expect(await hear()).to.deep.equal([1]);
  });

  it('D801: are sent to an idle node below level 9, for which no reply waits', async () => {
    isIdle = true;
    expect(await here.client().ask('PUBLISH c 1')).to.equal(0);
    await carry('deliver');
    expect(await hear()).to.deep.equal([1]);
  });

  it('D800: delay the replies once if a node hangs, and again only after it has been prompt', async () => {
    send('1');
    const delivered = relay.waitUntilDelivered();
    await waitUntil('an RPC', () => held.length > 0);
    await pass(lateAfterMs);
    await delivered;
    send('2');
    expect(relay.waitUntilDelivered()).to.equal(undefined);
    for (const { request, call, done } of held.splice(0)) serve(request, call, done);
    await pass(0);
    expect(relay.waitUntilDelivered(), 'after a late answer').to.equal(undefined);
    await carry('deliver');
    send('3');
    expect(relay.waitUntilDelivered(), 'after a prompt answer').to.not.equal(undefined);
    await carry('deliver');
    expect(await hear()).to.deep.equal([1, 2, 3]);
  });

  for (const fate of ['loseRequest', 'loseReply'] as const)
    it(`D252: arrive once after the fault ${fate}`, async () => {
      send('1', '2');
      await carry(fate);
      send('3');
      await carry('deliver', 'deliver');
      expect(await hear()).to.deep.equal([1, 2, 3]);
    });

  it('D678: do not wait for a slow read replica, which disconnects the subscribers that miss some', async () => {
    isReader = true;
    const publisher = here.client();
    for (let n = 0; n < 40; n++) await publisher.ask(`PUBLISH c ${n}${'v'.repeat(9000)}`);
    await carry('deliver', 'deliver');
    await waitUntil('a disconnect', () => subscriber.socket.readableEnded);
  });

  it('of many megabytes are encoded over several ticks, for one node at a time', async () => {
    const payload = seededBytes(5 * MiB);
    const requests: Uint8Array[] = [];
    new PubSubRelay({
      ...createLevel8Options(),
      calls: {
        forward: ({ request }, done) => {
          requests.push(request);
          done(undefined, Buffer.of());
        },
      },
      clock: systemClock,
      listPeers: () => [2, 3],
      locateNode: (node) => ({ node, address: `node-${node}` }),
      isReader: () => false,
      isIdle: () => false,
      queuedBytesMax,
    }).send({ channel: Buffer.from('c'), payload, isSharded: false });
    let countsByTick = '';
    while (requests.length < 2 && countsByTick.length < 1000) {
      await new Promise(setImmediate);
      countsByTick += requests.length;
    }
    expect(countsByTick).to.match(/^000+111+2$/);
    for (const request of requests) {
      const { commands, relay: position } = rpc.command.request.decode(request);
      expect(payload.equals(commands?.[0]?.words?.[2] ?? Buffer.of())).to.equal(true);
      expect(position?.stream).to.have.length(36);
    }
  });

  it('D252: disconnect the subscribers that missed one, even if no further message follows', async () => {
    const [sentinel, idle] = [await subscribe('+switch-master'), there.client()];
    await idle.ask('PING');
    await pass(10);
    const before = redisFlowCounts.dropped_messages;
    send('1');
    await carry('loseRequest', 'loseRequest');
    const later = await subscribe('c');
    await carry('deliver');
    await waitUntil('the disconnect', () => subscriber.socket.readableEnded);
    send('2');
    await carry('deliver');
    expect(await Promise.all([later, sentinel, idle].map((each) => hear(each)))).to.deep.equal([
      [2],
      [],
      [],
    ]);
    expect(redisFlowCounts.dropped_messages - before).to.equal(1);
  });

  it('stop delaying publishers when the node hangs', async () => {
    send('x'.repeat(MiB));
    const published = here.client().ask('PUBLISH c 1');
    for (const ms of [0, relayTimeoutMs, 0, probeIntervalMs, relayTimeoutMs, 0]) await pass(ms);
    expect(await published).to.equal(0);
    send('x'.repeat(MiB));
    expect(relay.waitForRoom()).to.equal(undefined);
  });

  it('are dropped beyond the limit of the queue even if they are empty, which the node notices', async () => {
    send(...Array.from({ length: 1000 }, () => ''));
    await carry('deliver');
    await waitUntil('the disconnect', () => subscriber.socket.readableEnded);
  });

  /** Lets time pass without a batch, and returns how often the receiver has reported a loss. */
  async function countLossesAfterSilence(): Promise<number> {
    for (let n = 0; n < 2 * silentChecksMax; n++) await pass(silenceCheckIntervalMs);
    return lossCount;
  }

  it('D948: count as lost if their sender falls silent', async () => {
    send('1');
    await carry('deliver');
    expect(await countLossesAfterSilence()).to.equal(1);
  });

  it('D948: do not count as lost if their sender has stopped in order', async () => {
    send('1');
    await carry('deliver');
    const closed = relay.close();
    await carry('deliver');
    await closed;
    expect([await countLossesAfterSilence(), held.length]).to.deep.equal([0, 0]);
  });

  it('D948: do not count as lost if their sender had been quiet', async () => {
    send('1');
    await carry('deliver');
    for (let ms = 0; ms < quietAfterMs; ms += heartbeatIntervalMs) {
      await pass(heartbeatIntervalMs);
      await carry('deliver');
    }
    expect([await countLossesAfterSilence(), held.length]).to.deep.equal([0, 0]);
  });

  it('D948: do not count as lost because their receiver has paused', async () => {
    send('1');
    await carry('deliver');
    await pass(10 * silentChecksMax * silenceCheckIntervalMs);
    expect(lossCount).to.equal(0);
  });

  it('are sent before the node stops', async () => {
    send('1');
    let isClosed = false;
    void relay.close().then(() => (isClosed = true));
    await pass(0);
    expect(isClosed).to.equal(false);
    await carry('deliver');
    expect([isClosed, await hear()]).to.deep.equal([true, [1]]);
  });
});
