import { connect } from 'node:net';
import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { BufferBudget } from '../../../src/resp/connection/buffers/buffer-budget.js';
import { turnCommandsMax } from '../../../src/resp/connection/buffers/flow-control.js';
import { readsInFlightMax } from '../../../src/resp/connection/limits.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { snapshotBytesMax } from '../../../src/resp/store/store.js';
import { AdmissionQueue, tickCostMax } from '../../../src/router/admission/admission-queue.js';
import { receiptBytesMax } from '../../../src/shard/executor/job-receipts.js';
import { waitUntil } from '../../api/client-port.js';
import { HeldTicks, ManualClock } from '../../support/manual-clock.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext, type TestContext } from '../support/command-context.js';
import { HeldStore, passTurns } from '../support/held-store.js';

const limits = {
  argumentBytesMax: MiB,
  commandBytesMax: 4 * MiB,
  argumentsMax: 100,
  keysInFlightMax: 2048,
  unreadBytesMax: 32 * MiB,
};
const times = <T>(length: number, make: (n: number) => T): T[] =>
  Array.from({ length }, (_, n) => make(n));

describe('a long Redis pipeline', () => {
  let store: HeldStore;
  let buffers: BufferBudget;
  let listener: RespListener;
  let client: RedisClient;
  let release: () => void;

  async function open(
    overrides: Partial<TestContext> = {},
    admission = new AdmissionQueue(new ManualClock(), () => 0),
    bytesMax = 4096 * MiB,
  ): Promise<void> {
    store = new HeldStore();
    release = () => undefined;
    const clock = new ManualClock();
    buffers = new BufferBudget({ bytesMax, admission, clock, log: () => undefined });
    const context = createTestContext({ store, plainOrder: 'connection', ...overrides });
    const address = { host: '127.0.0.1', port: 0 };
    listener = await RespListener.open({ address, limits, buffers, context });
    client = new RedisClient(listener.port);
  }

  afterEach(async () => {
    release();
    client.close();
    await listener.close();
    await waitUntil('all memory is released', () => buffers.bytes === 0);
  });

  function holdRequests(): void {
    const held = new Promise<void>((resolve) => (release = resolve));
    store.hold = () => held;
  }

  /** Returns the number of keys of each request since the last call. */
  const takeKeyCounts = (): number[] =>
    store.requests.splice(0).map((request) => request.split(' ').length - 1);

  /** Reads many missing keys, after which the node expects small replies. */
  async function readSmallValues(): Promise<void> {
    await client.askAll(times(4000, (n) => `GET small${n}`));
    takeKeyCounts();
    store.begun = store.runningMost = 0;
  }

  for (const command of ['SET key# v', 'GET key#'])
    it(`collects a full batch of ${command} while the previous one runs`, async () => {
      await open();
      await readSmallValues();
      holdRequests();
      const replies = client.askAll(times(3000, (n) => command.replace('#', `${n}`)));
      await waitUntil('the first batch', () => store.begun === 1);
      await passTurns();
      release();
      expect(await replies).to.have.length(3000);
      expect(takeKeyCounts()[1]).to.equal(1000);
    });

  it('D302: starts a bounded number of commands in one tick', async () => {
    const ticks = new HeldTicks();
    const admission = new AdmissionQueue(ticks, () => 0);
    await open({ plainOrder: 'slot' }, admission);
    holdRequests();
    const replies = client.askAll(times(2000, (n) => `SET k${n} v`));
    await waitUntil('the connection waits', () => admission.length === 1);
    expect(store.begun).to.be.within(tickCostMax, tickCostMax + turnCommandsMax);
    ticks.release();
    release();
    expect(await replies).to.have.length(2000);
  });

  it('D826: has few separate reads in flight, because their values may turn out to be large', async () => {
    await open({ plainOrder: 'slot' });
    await readSmallValues();
    holdRequests();
    const replies = client.askAll(times(500, (n) => `GET key${n}`));
    await waitUntil('the window is full', () => store.begun >= readsInFlightMax);
    await passTurns();
    release();
    expect(await replies).to.have.length(500);
    expect(store.runningMost).to.equal(readsInFlightMax);
  });

  for (const [rule, command, valueBytes, bytesMax] of [
    ['D826', 'GET', 8 * KiB, snapshotBytesMax],
    ['D140', 'GETEX', KiB, receiptBytesMax],
  ] as const)
    it(`${rule}: runs a waiting batch of ${command} in steps once the values have turned out to be large`, async () => {
      await open();
      await readSmallValues();
      const value = 'v'.repeat(valueBytes);
      store.values.set('large', value);
      holdRequests();
      const first = client.ask('GET large');
      await waitUntil('the first read', () => store.begun === 1);
      const replies = client.askAll(times(600, () => `${command} large`));
      await passTurns();
      release();
      await first;
      expect((await replies).filter((reply) => reply === value)).to.have.length(600);
      const longest = Math.max(...takeKeyCounts());
      expect(longest * value.length).to.be.within(bytesMax / 2, bytesMax);
    });

  for (const [when, valueBytes] of [
    ['fit one job', 30_000],
    ['exceed the limit of a job', 60_000],
  ] as const)
    it(`D826: holds few replies for a client that pauses while values turn out to be large, and ${when}`, async () => {
      await open({}, undefined, 64 * MiB);
      store.values.set('large', 'v'.repeat(valueBytes));
      const reader = connect(listener.port, '127.0.0.1').pause();
      try {
        let [smallBytes, peakBytes] = [0, 0];
        reader.write('GET small\r\n'.repeat(4000));
        await waitUntil('the small replies', () => {
          smallBytes += (reader.read() as Buffer | null)?.length ?? 0;
          return smallBytes === 4000 * '$-1\r\n'.length;
        });
        const charge = buffers.charge.bind(buffers);
        buffers.charge = (...amounts) => {
          charge(...amounts);
          peakBytes = Math.max(peakBytes, buffers.bytes);
        };
        reader.write('GET large\r\n'.repeat(750));
        await waitUntil('replies pile up', () => !buffers.acceptsUnreadReplies);
        await passTurns();
        reader.resume();
        const replyBytes = `$${valueBytes}\r\n\r\n`.length + valueBytes;
        await waitUntil('all replies', () => reader.bytesRead === smallBytes + 750 * replyBytes);
        expect(peakBytes).to.be.below(20 * MiB);
      } finally {
        reader.destroy();
      }
    });

  it('keeps a batch of scripts or of writes to collections a light job', async () => {
    await open();
    await readSmallValues();
    for (const [command, lengthMax] of [
      ['ZADD z# 1 a 2 b', 250],
      ['EVAL return 1 k#', 125],
    ] as const) {
      await client.askAll(times(600, (n) => command.replace('#', `${n}`)));
      expect(Math.max(...takeKeyCounts())).to.equal(lengthMax);
    }
  });

  it('D827: drops its waiting batches and all later replies if it loses its leader while it closes', async () => {
    await open();
    holdRequests();
    store.fails = new KvError('lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
    let received = '';
    client.socket.on('data', (data: Buffer) => (received += data.toString()));
    client.socket.write('SET a 1\r\n');
    await waitUntil('the first write', () => store.begun === 1);
    client.socket.write(`${'SET b 1\r\n'.repeat(1500)}PING\r\nMULTI\r\nSET c 1\r\nEXEC\r\n`);
    await passTurns();
    const closing = listener.close();
    await passTurns();
    release();
    await waitUntil('the end of the replies', () => client.socket.readableEnded);
    await closing;
    expect(received).to.match(/^-UNKNOWN [^\n]*\n$/);
    expect(store.requests).to.deep.equal(['write a']);
  });

  it('D179: needs few requests to find the one command that exceeds a limit', async () => {
    await open();
    const commands = times(900, (n) => (n === 700 ? 'SETRANGE b 40000000 x' : `SET k${n} v`));
    const replies = await client.askAll(commands);
    expect(replies.flatMap((reply, n) => (reply === 'OK' ? [] : [n]))).to.deep.equal([700]);
    expect(store.values.size).to.equal(899);
    expect(store.requests.length).to.be.below(60);
  });

  it('D825: counts, times and samples each command of a segment with its own result', async () => {
    const counted: string[] = [];
    const sampled: string[] = [];
    await open({
      startCommands: () => (name, code, count) => {
        counted.push(...times(count, () => `${name} ${code}`.trim()));
        return name === 'get' ? 1000 : 0;
      },
      keySampler: { drawWeight: () => 1, add: ({ key }) => sampled.push(String(key)) },
    });
    const pipeline = ['SET a x', 'SET b 1', 'INCR b', 'INCR a', 'INCR a', 'GET a', 'GET b'];
    await client.askAll(pipeline);
    expect(store.requests).to.have.length(1);
    expect(counted).to.deep.equal(['set', 'set', 'incr', 'incr ERR', 'incr ERR', 'get', 'get']);
    expect(sampled).to.deep.equal(pipeline.map((command) => command.split(' ')[1]));
    const slow = (await client.ask('SLOWLOG GET')) as string[][];
    expect(slow.map((entry) => String(entry[3]))).to.deep.equal(['GET,b', 'GET,a']);
  });

  it('D825: keeps rejected, silenced and keyless commands in their places within one batch', async () => {
    await open();
    let received = '';
    client.socket.on('data', (data: Buffer) => (received += data.toString()));
    const commands = 'INCR a,INCR a,GET,INCR a,CLIENT REPLY SKIP,INCR a,INCR a,PING,INCR a,QUIT';
    client.socket.write(`${commands.replaceAll(',', '\r\n')}\r\n`);
    await waitUntil('the last reply', () => received.endsWith('+OK\r\n'));
    const replies = received.split('\r\n').map((line) => line.slice(0, 4));
    expect(replies).to.deep.equal([':1', ':2', '-ERR', ':3', ':5', '+PON', ':6', '+OK', '']);
  });
});
