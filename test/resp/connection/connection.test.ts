import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect } from 'chai';
import { KvError, type ErrorCode, type Outcome } from '../../../src/runtime/errors.js';
import {
  RespListener,
  type RespListenerOptions,
} from '../../../src/resp/connection/resp-listener.js';
import { toSlotOrPin } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { waitUntil } from '../../api/client-port.js';
import { createTestContext } from '../support/command-context.js';
import { HeldStore, limits, passTurns } from '../support/held-store.js';

const valueBytes = 1000;

describe('a Redis connection', () => {
  let store: HeldStore;
  let listener: RespListener;
  let client: RedisClient;

  let counted: string[];

  async function untilIdle(): Promise<void> {
    let before = -1;
    while (before !== store.begun) {
      before = store.begun;
      await passTurns();
    }
  }

  const listenerOptions = (): RespListenerOptions => ({
    address: { host: '127.0.0.1', port: 0 },
    limits,
    context: createTestContext({
      store,
      startCommands: () => (name, problem, count) => {
        counted.push(...Array<string>(count).fill(`${name} ${problem}`.trim()));
        return 0;
      },
    }),
  });

  beforeEach(async () => {
    store = new HeldStore();
    counted = [];
    listener = await RespListener.open(listenerOptions());
    client = new RedisClient(listener.port);
  });
  afterEach(async () => {
    client.close();
    await listener.close();
  });

  it('returns replies in command order, regardless of completion order', async () => {
    let letFirst: () => void = () => undefined;
    store.hold = (key) =>
      key === 'a'
        ? new Promise((resolve) => {
            letFirst = resolve;
          })
        : Promise.resolve();
    const replies = client.askAll(['SET a 1', 'SET b 2', 'PING']);
    while (!store.values.has('b')) await new Promise(setImmediate);
    letFirst();
    expect(await replies).to.deep.equal(['OK', 'OK', 'PONG']);
  });

  for (const [what, commands] of [
    ['keeps its half of a closed connection', 'QUIT\r\n'],
    ['reads no replies', 'GET large\r\n'.repeat(64)],
  ] as const)
    it(`is closed when its client ${what}, while an idle client stays connected`, async () => {
      const strict = await RespListener.open({
        ...listenerOptions(),
        limits: { ...limits, stallTimeoutMs: 20 },
      });
      const [idle, silent] = [new RedisClient(strict.port), new RedisClient(strict.port)];
      try {
        store.values.set('large', 'v'.repeat(1024 * 1024));
        for (const each of [idle, silent]) await each.askAll(['PING']);
        silent.socket.pause().write(commands);
        await waitUntil('one client is cut off', () => strict.connections < 2);
        expect(await idle.askAll(['PING'])).to.deep.equal(['PONG']);
      } finally {
        for (const each of [idle, silent]) each.close();
        await strict.close();
      }
    });

  it('sends replies that are ready at the same time in one write', async () => {
    let pieces = 0;
    client.socket.on('data', () => pieces++);
    const replies = await client.askAll(Array.from({ length: 16 }, (_, n) => `SET k${n} ${n}`));
    expect([new Set(replies), pieces]).to.deep.equal([new Set(['OK']), 1]);
  });

  it('reads its own writes: a command waits for earlier commands on its slot', async () => {
    const replies = await client.askAll(['SET a 1', 'GET a', 'SET a 2', 'GET a', 'MGET b a']);
    expect(replies).to.deep.equal(['OK', '1', 'OK', '2', [null, '2']]);
  });

  /** Delays the first read or write until the returned function is called. */
  function holdFirst(): () => void {
    let release: () => void = () => undefined;
    const held = new Promise<void>((resolve) => (release = resolve));
    store.hold = () => (store.begun === 1 ? held : Promise.resolve());
    return release;
  }

  it('D69: keeps the order of two writes to a key that is moved to a slot of its own (pinned) between them', async () => {
    const release = holdFirst();
    const first = client.ask('SET a 1');
    await waitUntil('the first write', () => store.begun === 1);
    store.slotOf = () => toSlotOrPin(16_384);
    const later = client.askAll(['SET a 2', 'SET b 1']);
    await waitUntil('the last write', () => store.values.has('b'));
    release();
    await Promise.all([first, later]);
    expect(store.values.get('a')).to.equal('2');
  });

  it('D69: executes PUBLISH commands in order and after its earlier writes, without delaying later writes', async () => {
    const subscriber = new RedisClient(listener.port);
    await subscriber.ask('SUBSCRIBE c');
    const heard = Promise.all([1, 2, 3].map(() => subscriber.reply()));
    const release = holdFirst();
    const replies = client.askAll([
      'SET a 1',
      'PUBLISH c 1',
      'MULTI',
      'PUBLISH c 2',
      'EXEC',
      'PUBLISH c 3',
      'SET b 1',
    ]);
    await waitUntil('the last write', () => store.values.has('b'));
    expect(counted).to.not.include('publish').and.not.include('exec');
    release();
    await replies;
    expect((await heard).map(String)).to.deep.equal([1, 2, 3].map((n) => `message,c,${n}`));
    subscriber.close();
  });

  it('executes pipelined commands on one slot as a batch, in order', async () => {
    const replies = await client.askAll([
      'SET a 0',
      ...Array.from({ length: 50 }, () => 'INCR a'),
      'SET b 7',
      'GET a',
      'MGET a b',
      'INCR a',
    ]);
    expect(replies).to.deep.equal([
      'OK',
      ...Array.from({ length: 50 }, (_, n) => n + 1),
      'OK',
      '50',
      ['50', '7'],
      51,
    ]);
    expect(store.begun).to.be.below(10);
  });

  itWithAllCases(
    'accepts a pipeline of any length, but limits the commands in flight',
    async () => {
      const commands = Array.from({ length: 5000 }, (_, n) => `SET k${n} ${n}`);
      const replies = await client.askAll(commands);
      expect(new Set(replies)).to.deep.equal(new Set(['OK']));
      expect(store.runningMost).to.equal(limits.keysInFlightMax);
    },
  );

  itWithAllCases('applies backpressure when its client does not read replies', async () => {
    store.values.set('k', 'v'.repeat(valueBytes));
    client.socket.pause();
    void client.askAll(Array.from({ length: 50_000 }, () => 'GET k'));
    await untilIdle();
    // The socket buffers hold a few more megabytes.
    expect(store.begun * valueBytes).to.be.within(limits.unreadBytesMax, 20_000_000);
  });

  it('drops its queued commands when the client disconnects', async () => {
    void client.askAll(Array.from({ length: 1000 }, () => 'GET k'));
    while (store.begun === 0) await new Promise(setImmediate);
    client.close();
    await listener.close();
    const { begun } = store;
    for (let turn = 0; turn < 100; turn++) await new Promise(setImmediate);
    expect(store.begun - begun).to.be.at.most(1);
  });

  it('replies to every applied write during shutdown, even if the client keeps sending', async () => {
    let replies = '';
    let turn = 0;
    const sendMore = (): void => {
      if (client.socket.writable) client.socket.write(`INCR n${turn++ % 7}\r\n`.repeat(3));
    };
    client.socket.on('data', (piece) => {
      replies += piece.toString();
      sendMore();
    });
    for (let n = 0; n < 30; n++) sendMore();
    await waitUntil('writes are under way', () => store.begun > 100);
    await Promise.all([
      listener.close(),
      once(client.socket, 'end').then(() => client.socket.end()),
    ]);
    await waitUntil('the store is idle', () => store.running === 0);
    const applied = [...store.values.values()].reduce((sum, value) => sum + Number(value), 0);
    expect(replies.match(/^:\d+\r$/gm)).to.have.length(applied);
  });

  it('keeps the last reply for a client that stalls during shutdown and then sends more', async () => {
    client.socket.pause();
    const reply = client.ask('INCR n');
    await waitUntil('the write has started', () => store.begun > 0);
    const closed = listener.close();
    await sleep(200);
    // A closed socket would answer the first write with a reset, and the second would fail.
    for (let n = 0; n < 2; n++)
      await new Promise((sent) => client.socket.write('INCR n\r\n', sent));
    expect(client.socket.errored).to.equal(null);
    client.socket.resume().end();
    expect(await reply).to.equal(1);
    await closed;
  });

  it('does not execute the rest of a pipeline after the client disconnects', async () => {
    let letFirst: () => void = () => undefined;
    store.hold = () =>
      new Promise((resolve) => {
        letFirst = resolve;
      });
    void client.askAll(['SET a 1', 'APPEND a 2', 'APPEND a 3']);
    while (store.begun === 0) await new Promise(setImmediate);
    client.socket.resetAndDestroy();
    while (listener.connections > 0) await new Promise(setImmediate);
    store.hold = () => Promise.resolve();
    letFirst();
    await passTurns();
    expect([store.begun, store.values.get('a')]).to.deep.equal([1, '1']);
  });

  it('delivers all replies after the client half-closes the socket', async () => {
    const replies = client.askAll(['SET a 1', 'GET a']);
    client.socket.end();
    expect(await replies).to.deep.equal(['OK', '1']);
  });

  it('closes after QUIT or a protocol error', async () => {
    const ended = new Promise((resolve) => client.socket.once('end', resolve));
    const replies = [client.reply(), client.reply()];
    client.socket.write('PING\r\nQUIT\r\nSET a 1\r\n');
    expect(await Promise.all(replies)).to.deep.equal(['PONG', 'OK']);
    await ended;
    expect(store.begun).to.equal(0);
  });

  it('is closed forcibly if the client keeps sending after the final reply', async () => {
    const { socket } = client;
    socket.on('error', () => undefined);
    const closed = new Promise((resolve) => socket.once('close', resolve));
    const reply = client.reply();
    socket.write('*x\r\n');
    expect(await reply).to.equal('-ERR Protocol error: invalid multibulk length');
    const writing = setInterval(() => socket.write('more'), 1);
    await closed;
    clearInterval(writing);
  });

  it('rejects an oversized command without affecting the rest of the pipeline', async () => {
    const replies = await client.askAll([
      'SET a 1',
      'INCR a',
      'SETRANGE {a}b 40000000 x',
      'INCR a',
    ]);
    expect(replies.map((reply) => String(reply).slice(0, 12))).to.deep.equal([
      'OK',
      '2',
      '-ERR size of',
      '3',
    ]);
  });

  it('counts each command for the metrics, and labels a failed one with its error prefix, such as WRONGTYPE', async () => {
    await client.askAll(['SET a x', 'INCR a', 'LPOP a', 'PING']);
    expect(counted.sort()).to.deep.equal(['incr ERR', 'lpop WRONGTYPE', 'ping', 'set']);
  });

  it('reports which arguments of a command are keys', async () => {
    const asked = [
      ['GETKEYS ZUNIONSTORE to 2 a b WEIGHTS 1 2', ['to', 'a', 'b']],
      ['GETKEYS EVAL return 0', []],
      ['GETKEYS MSET a 1 b 2', ['a', 'b']],
      ['GETKEYS PING x', '-ERR The command has no key arguments'],
      ['GETKEYS GET a b', '-ERR Invalid number of arguments specified for command'],
      ['GETKEYS NONE x', '-ERR Invalid command specified'],
      ['DOCS', '-ERR unknown subcommand. Try COMMAND, COMMAND COUNT, INFO, LIST or GETKEYS.'],
      ['INFO ZUNION', [['zunion', -3, ['readonly', 'movablekeys'], 0, 0, 0]]],
    ] as const;
    expect(await client.askAll(asked.map(([words]) => `COMMAND ${words}`))).to.deep.equal(
      asked.map(([, reply]) => reply),
    );
  });

  it('negotiates the RESP version with HELLO', async () => {
    const [, missing, hello] = await client.askAll(['HELLO 3', 'GET none', 'HELLO 2']);
    expect([missing, hello]).to.deep.equal([
      null,
      [
        'server',
        'redis',
        'version',
        '7.4.0',
        'proto',
        2,
        'id',
        1,
        'mode',
        'standalone',
        'role',
        'master',
        'modules',
        [],
      ],
    ]);
  });

  for (const [code, outcome, first] of [
    ['KV_MOVING', 'notApplied', '-TRYAGAIN'],
    ['KV_UNAVAILABLE', 'notApplied', '-CLUSTERDOWN'],
    ['KV_DEADLINE', 'notApplied', '-TIMEOUT'],
    ['KV_DEADLINE', 'unknown', '-UNKNOWN'],
    ['KV_UNKNOWN_OUTCOME', 'unknown', '-UNKNOWN'],
    ['KV_DISK_FULL', 'notApplied', '-OOM'],
    ['KV_NOT_INTEGER', 'notApplied', '-ERR'],
  ] as readonly (readonly [ErrorCode, Outcome, string])[])
    it(`replies ${first.slice(1)} when a write fails with the internal error ${code} and the outcome ${outcome}`, async () => {
      store.fails = new KvError('as the test says', { code, outcome });
      expect(String(await client.ask('SET a 1')).split(' ')[0]).to.equal(first);
    });
});
