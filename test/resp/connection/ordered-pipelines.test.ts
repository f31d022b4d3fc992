import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { waitUntil } from '../../api/client-port.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';
import { HeldStore, limits, passTurns } from '../support/held-store.js';

const noLeader = new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });

describe('a pipeline on the plain port', () => {
  let store: HeldStore;
  let listener: RespListener;
  let client: RedisClient;

  async function open(
    plainOrder: 'connection' | 'slot',
    keysInFlightMax = limits.keysInFlightMax,
  ): Promise<void> {
    listener = await RespListener.open({
      address: { host: '127.0.0.1', port: 0 },
      limits: { ...limits, keysInFlightMax },
      context: createTestContext({ store, plainOrder }),
    });
    client = new RedisClient(listener.port);
  }
  async function close(): Promise<void> {
    client.close();
    await listener.close();
  }
  beforeEach(() => {
    store = new HeldStore();
    return open('connection');
  });
  afterEach(close);

  /** Delays the requests with this name until the returned function is called. */
  function hold(request: string): () => void {
    let release: () => void = () => undefined;
    const held = new Promise<void>((resolve) => (release = resolve));
    store.hold = () => (store.requests.at(-1) === request ? held : Promise.resolve());
    return release;
  }

  it('D178: becomes one job across slots, also if it only reads, while a lone command keeps its fast path', async () => {
    await client.askAll(['SET a 1', 'PING', 'SET b 2', 'INCR a']);
    expect(await client.askAll(['GET a', 'GET b'])).to.deep.equal(['2', '2']);
    for (const command of ['MSET a 1 b 1', 'SET a 1', 'GET b']) await client.ask(command);
    expect(store.requests).to.deep.equal(['job a b a', 'job a b', 'job a b', 'write a', 'read b']);
  });

  it('becomes several light jobs if it names over 1,000 keys', async () => {
    await close();
    await open('connection', 10_000);
    await client.askAll(new Array<string>(600).fill('EXISTS a b c d'));
    const keyCounts = store.requests.map((request) => request.split(' ').length - 1);
    expect(Math.max(...keyCounts)).to.equal(1000);
  });

  it('D178: starts no command before the earlier ones have finished', async () => {
    const release = hold('write a');
    const first = client.ask('SET a 1');
    await waitUntil('the first write', () => store.begun === 1);
    const later = client.askAll(['SET b 1', 'MULTI', 'SET c 1', 'EXEC', 'GET d']);
    await passTurns();
    expect(store.requests).to.deep.equal(['write a']);
    release();
    await Promise.all([first, later]);
    expect(store.requests).to.deep.equal(['write a', 'write b', 'job c', 'read d']);
  });

  it('is split by slot with --redis-plain-order slot, as is MSET', async () => {
    await close();
    await open('slot');
    await client.askAll(['SET a 1', 'SET b 1', 'MSET c 1 d 1']);
    expect(store.requests).to.deep.equal(['write a', 'write b', 'write c', 'write d']);
  });

  it('D179: fails only the command that has an error or exceeds a limit', async () => {
    const commands = ['SET a x', 'LPOP a', 'SETRANGE b 40000000 x', 'APPEND a y', 'GET a'];
    const replies = await client.askAll(commands);
    expect(replies.map((reply) => String(reply).slice(0, 10))).to.deep.equal([
      'OK',
      '-WRONGTYPE',
      '-ERR size ',
      '2',
      'xy',
    ]);
  });

  it('D179: fails only the commands that need a dead shard, without waiting for it once per command', async () => {
    const isDead = (): boolean => store.requests.at(-1)?.includes('dead') === true;
    store.hold = () => (isDead() ? Promise.reject(noLeader) : Promise.resolve());
    const dead = ['SET dead 1', 'GET dead', 'MSET c 1 dead 1'];
    const replies = await client.askAll(['INCR a', ...dead, 'INCR b', ...dead, 'INCR a']);
    const down = dead.map(() => '-CLUSTERDOWN no leader');
    expect(replies).to.deep.equal([1, ...down, 1, ...down, 2]);
    expect(store.requests.filter((request) => request.includes('dead'))).to.have.length(2);
    expect(store.values.has('c')).to.equal(false);
  });

  it('R48: waits for its turn before it probes slots, and probes none if its client has left', async () => {
    store.fails = noLeader;
    let giveTurn: (() => void) | undefined;
    store.waitForTurn = () => new Promise((resolve) => (giveTurn = resolve));
    client.socket.write('INCR a\r\nINCR b\r\nINCR c\r\n');
    await waitUntil('the wait', () => giveTurn !== undefined);
    const requests = [...store.requests];
    client.socket.resetAndDestroy();
    await passTurns();
    giveTurn?.();
    await passTurns();
    expect(store.requests).to.deep.equal(requests);
  });

  it('D178: keeps its order when its last command fails before the others have run', async () => {
    const release = hold('write a');
    const holdWrite = store.hold;
    store.hold = (key) =>
      store.requests.at(-1)?.includes('dead') === true ? Promise.reject(noLeader) : holdWrite(key);
    const first = client.askAll(['SET a 1', 'SET dead 1']);
    await waitUntil('the write', () => store.requests.includes('write a'));
    const later = client.ask('SET b 1');
    await passTurns();
    expect(store.values.has('b')).to.equal(false);
    release();
    await Promise.all([first, later]);
  });

  it('lets HELLO wait for the commands before it, and answers it in its new version', async () => {
    const release = hold('write a');
    let received = '';
    client.socket.on('data', (data: Buffer) => (received += data.toString()));
    const replies = client.askAll(['SET a 1', 'HELLO 3 SETNAME new']);
    await waitUntil('the write', () => store.requests.includes('write a'));
    const other = new RedisClient(listener.port);
    expect(await other.ask('CLIENT LIST')).not.to.include('name=new');
    other.close();
    release();
    await replies;
    expect(received).to.match(/^\+OK\r\n%/);
  });

  it('D04: is not repeated if its job has an unknown outcome', async () => {
    store.fails = new KvError('lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
    const replies = await client.askAll(['INCR a', 'GET b']);
    expect(replies.map((reply) => String(reply).split(' ')[0])).to.deep.equal([
      '-UNKNOWN',
      '-CLUSTERDOWN',
    ]);
    expect(store.requests).to.deep.equal(['job a b']);
  });
});
