import { expect } from 'chai';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import {
  BufferBudget,
  stalledMsMax,
  sweepIntervalMs,
} from '../../../src/resp/connection/buffers/buffer-budget.js';
import { reservationMsMax } from '../../../src/resp/connection/buffers/flow-control.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { AdmissionQueue, tickCostMax } from '../../../src/router/admission/admission-queue.js';
import { waitUntil } from '../../api/client-port.js';
import { itWithAllCases } from '../../support/cases.js';
import { HeldTicks, ManualClock } from '../../support/manual-clock.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';
import { HeldStore, passTurns } from '../support/held-store.js';

const limits = {
  argumentBytesMax: MiB,
  commandBytesMax: 4 * MiB,
  argumentsMax: 100,
  keysInFlightMax: 16,
  unreadBytesMax: 32 * MiB,
};
const value = 'v'.repeat(100 * KiB);
const times = <T>(length: number, make: (n: number) => T): T[] =>
  Array.from({ length }, (_, n) => make(n));

describe('the memory budget of Redis connections', () => {
  let store: HeldStore;
  let clock: ManualClock;
  let buffers: BufferBudget;
  let listener: RespListener;
  let clients: RedisClient[];
  let evictions: string[];
  let peakBytes: number;
  /** Ends the requests that `hold` delays. */
  let release: () => void;

  async function listen(
    bytesMax: number,
    unreadBytesMax = limits.unreadBytesMax,
    admission = new AdmissionQueue(new ManualClock(), () => 0),
  ): Promise<void> {
    [store, clock, clients, evictions, peakBytes] = [new HeldStore(), new ManualClock(), [], [], 0];
    store.values.set('k', value);
    release = () => undefined;
    buffers = new BufferBudget({
      bytesMax,
      ceilingBytes: bytesMax,
      admission,
      clock,
      log: (_, { reason }) => typeof reason === 'string' && evictions.push(reason),
    });
    const charge = buffers.charge.bind(buffers);
    buffers.charge = (...amounts) => {
      charge(...amounts);
      peakBytes = Math.max(peakBytes, buffers.bytes);
    };
    listener = await RespListener.open({
      address: { host: '127.0.0.1', port: 0 },
      limits: { ...limits, unreadBytesMax },
      buffers,
      context: createTestContext({ store }),
    });
  }

  afterEach(async () => {
    release();
    for (const client of clients) client.close();
    await listener.close();
    await waitUntil('all memory is released', () => buffers.bytes === 0);
  });

  function connect(): RedisClient {
    const client = new RedisClient(listener.port);
    clients.push(client);
    return client;
  }

  function hold(isHeld: (key: string) => boolean): void {
    const held = new Promise<void>((resolve) => (release = resolve));
    store.hold = (key) => (isHeld(key) ? held : Promise.resolve());
  }

  it('D302: delays commands while the node is overloaded, and refuses none', async () => {
    const ticks = new HeldTicks();
    const admission = new AdmissionQueue(ticks, () => 0);
    await listen(64 * MiB, undefined, admission);
    admission.charge(tickCostMax);
    clients.push(...times(4, () => new RedisClient(listener.port)));
    const replies = clients.map((client) => client.askAll(times(300, (n) => `SET k${n} v`)));
    await waitUntil('all wait', () => admission.length === 4);
    ticks.jump(20_000);
    expect(store.begun).to.equal(0);
    ticks.release();
    expect((await Promise.all(replies)).flat()).to.deep.equal(times(1200, () => 'OK'));
  });

  itWithAllCases(
    'D250: answers a pipeline that its client writes and half-closes before it reads',
    async () => {
      await listen(256 * MiB, MiB);
      const client = connect();
      client.socket.pause();
      const replies = client.askAll(times(400, () => ['GET k', `SET k ${value}`]).flat());
      client.socket.end();
      await waitUntil('the pipeline is written', () => client.socket.writableFinished);
      client.socket.resume();
      expect((await replies).every((reply, n) => reply === (n % 2 === 0 ? value : 'OK'))).to.equal(
        true,
      );
    },
  );

  it('keeps the commands that follow a blocking command, while they fit', async () => {
    await listen(8 * MiB);
    hold((key) => key === '');
    const pipeline = (count: number): string[] => [
      'BLPOP k 0',
      ...times(count, () => `SET a ${value}`),
    ];
    void connect().askAll(pipeline(60));
    await waitUntil('an eviction', () => evictions.length > 0);
    const replies = connect().askAll(pipeline(20));
    await waitUntil('the input is buffered', () => buffers.bytes > 20 * value.length);
    release();
    expect((await replies).slice(1)).to.deep.equal(times(20, () => 'OK'));
    expect(evictions.join()).to.match(/^the commands after its blocking .*--memory-mib$/);
  });

  const bursts: Readonly<Record<string, readonly string[]>> = {
    reads: times(8, () => 'GET k'),
    writes: times(8, (n) => `SET k${n} ${value}`),
    'large commands': [`MSET${` k ${value}`.repeat(8)}`],
    transactions: ['MULTI', ...times(8, () => `SET k ${value}`), 'EXEC'],
  };
  for (const [what, commands] of Object.entries(bursts))
    itWithAllCases(
      `D251: serves a burst of ${what} that exceeds it, without an error`,
      async () => {
        await listen(20 * MiB);
        const bursting = times(32, connect);
        await Promise.all(bursting.map((each) => each.ask('GET missing')));
        hold(() => true);
        const replies = Promise.all(bursting.map((each) => each.askAll(commands)));
        await passTurns();
        expect(await connect().ask('PING')).to.equal('PONG');
        release();
        expect(
          (await replies).flat().filter((reply) => String(reply).startsWith('-')),
        ).to.deep.equal([]);
        expect(peakBytes).to.be.within(MiB, 20 * MiB);
        expect(evictions).to.deep.equal([]);
      },
    );

  it('D251: stops the commands of clients that never read, and serves others', async () => {
    await listen(64 * MiB);
    for (const { socket } of times(4, connect)) socket.pause().write('GET k\r\n'.repeat(2000));
    await waitUntil('unread replies', () => !buffers.acceptsUnreadReplies);
    await passTurns();
    expect(await connect().askAll(times(20, () => 'GET k'))).to.have.length(20);
    expect(peakBytes).to.be.below(32 * MiB);
  });

  it('evicts the largest stalled client when memory is short', async () => {
    await listen(8 * MiB);
    const [small, large] = [connect(), connect()];
    await small.askAll(['MULTI', ...times(15, () => `SET k ${value}`)]);
    await large.askAll(['MULTI', ...times(39, () => `SET k ${value}`)]);
    clock.jump(sweepIntervalMs);
    expect(evictions).to.deep.equal([]);
    clock.jump(stalledMsMax);
    expect(evictions).to.have.length(1);
    expect(evictions[0]).to.match(/no progress.*--memory-mib/);
    expect(await small.ask('EXEC')).to.have.length(15);
  });

  it('lets others pass the commands that wait for an unavailable shard', async () => {
    await listen(16 * MiB);
    hold((key) => key.startsWith('lost'));
    const known = connect();
    await known.ask('GET missing');
    for (const each of times(2, connect)) void each.askAll(times(4, (n) => `GET lost${n}`));
    await waitUntil('the reads have started', () => store.running === 8);
    expect(await known.ask('GET missing')).to.equal(null);
    const replies = connect().askAll(['GET a', 'GET b']);
    await waitUntil('the pipeline waits', () => clock.timersSet > 0);
    for (const ms of [sweepIntervalMs, reservationMsMax]) clock.jump(ms);
    expect(await replies).to.deep.equal([null, null]);
  });

  for (const bytes of [50 * KiB, 160 * KiB])
    it(`gives a pipeline its turn although writes of ${bytes} bytes have overtaken it`, async () => {
      await listen(16 * MiB);
      const others = times(Math.ceil(MiB / bytes), connect);
      await Promise.all(others.map((each) => each.ask('GET missing')));
      hold((key) => key === 'slow');
      const releaseOthers = release;
      const holdOthers = store.hold;
      hold((key) => key.startsWith('first'));
      for (const each of times(2, connect)) void each.askAll(times(4, (n) => `GET first${n}`));
      await waitUntil('the share is full', () => store.running === 8);
      store.hold = holdOthers;
      for (const each of others) void each.ask(`SET slow ${'v'.repeat(bytes)}`);
      await waitUntil('the writes have started', () => store.running === 8 + others.length);
      const replies = connect().askAll(['GET a', 'GET b']);
      release();
      release = releaseOthers;
      expect(await replies).to.deep.equal([null, null]);
    });

  it('charges a large message once for all subscribers', async () => {
    await listen(MiB);
    const subscribers = times(30, connect);
    await Promise.all(subscribers.map((each) => each.ask('SUBSCRIBE c')));
    await connect().ask(`PUBLISH c ${value}`);
    await Promise.all(subscribers.map((each) => each.reply()));
    expect(peakBytes).to.be.within(value.length, 4 * value.length);
  });

  for (const bytes of [10 * KiB, 30 * KiB])
    it(`D251: evicts a subscriber whose unread messages of ${bytes} bytes exceed it`, async () => {
      await listen(2 * MiB);
      const [deaf, reading, publisher] = [connect(), connect(), connect()];
      for (const each of [deaf, reading]) await each.ask('SUBSCRIBE c');
      deaf.socket.pause();
      while ((await publisher.ask(`PUBLISH c ${value.slice(-bytes)}`)) === 2) await reading.reply();
      expect(await reading.collect()).to.have.length(1);
      expect(evictions.join()).to.match(/^the buffers of all Redis clients exceed 2097152 bytes/);
    });
});
