import { once } from 'node:events';
import { expect } from 'chai';
import { ConnectionBudget } from '../../../src/auth/connection-budget.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';

const auth = `AUTH ${tokenOf('ann')}`;
const certificate = { kind: 'user', name: 'ann', expiresAtMs: 10 } as const;

describe('admission of Redis clients', () => {
  let state: ConstructorParameters<typeof TestControl>[0];
  let listener: RespListener;
  let clients: RedisClient[];

  /** Starts a listener with a limit of 8 connections, 6 of them for clients. */
  async function listen(silentMsMax = 30_000): Promise<void> {
    state = { rights: rightsOf({ ann: { read: [''] } }) };
    clients = [];
    listener = await RespListener.open({
      address: { host: '127.0.0.1', port: 0 },
      budget: new ConnectionBudget(16, () => undefined),
      limits: {
        argumentBytesMax: 1e6,
        commandBytesMax: 4e6,
        argumentsMax: 100,
        keysInFlightMax: 16,
        unreadBytesMax: 1e6,
        stallTimeoutMs: silentMsMax,
      },
      context: createTestContext({ accessControl: new TestControl(state) }),
    });
  }

  afterEach(async () => {
    for (const client of clients) client.close();
    await listener.close();
  });

  function connect(): RedisClient {
    const client = new RedisClient(listener.port);
    clients.push(client);
    return client;
  }

  /** Sends `text`, waits until the node disconnects, and returns the last of `count` replies. */
  async function lastReply(text: string, count = 1): Promise<RedisValue | undefined> {
    const client = connect();
    const replies = Promise.all(Array.from({ length: count }, () => client.reply()));
    client.socket.write(text);
    await once(client.socket, 'end');
    return (await replies).at(-1);
  }

  it('disconnects a client that starts a large command before authenticating (D77)', async () => {
    await listen();
    const tooLong = '-ERR Protocol error: unauthenticated bulk length';
    const tooMany = '-ERR Protocol error: unauthenticated multibulk length';
    expect(await lastReply('*2\r\n$4\r\nECHO\r\n$16385\r\n')).to.equal(tooLong);
    expect(await lastReply('*2\r\n$4\r\nECHO\r\n$2000000\r\n')).to.equal(tooLong);
    expect(await lastReply('x'.repeat(16_385))).to.equal(tooLong);
    expect(await lastReply('*11\r\n')).to.equal(tooMany);
    expect(await lastReply('MGET 1 2 3 4 5 6 7 8 9 10\r\n')).to.equal(tooMany);
    expect(await lastReply('AUTH wrong\r\n*11\r\n', 2)).to.equal(tooMany);
  });

  it('disconnects a client after 256 unauthenticated commands (D77)', async () => {
    await listen();
    expect(await lastReply('PING\r\n'.repeat(1000), 257)).to.match(/^-NOAUTH more than 256 /);
  });

  it('accepts a large command directly after AUTH, or with a client certificate', async () => {
    await listen();
    const value = 'x'.repeat(100_000);
    expect(await connect().askAll([auth, `ECHO ${value}`])).to.deep.equal(['OK', value]);
    const hello = `HELLO 2 AUTH ann ${tokenOf('ann')}`;
    expect((await connect().askAll([hello, `ECHO ${value}`]))[1]).to.equal(value);
    state.identity = certificate;
    expect(await connect().ask(`ECHO ${value}`)).to.equal(value);
  });

  it('disconnects a client that stalls in the middle of a command, but keeps an idle one', async () => {
    await listen(20);
    state.identity = certificate;
    const [idle, stalled] = [connect(), connect()];
    expect(await idle.ask('PING')).to.equal('PONG');
    stalled.socket.write('*2\r\n$4\r\nECHO\r\n$100\r\nxx');
    await once(stalled.socket, 'end');
    expect(await idle.ask('PING')).to.equal('PONG');
  });

  it('evicts idle unauthenticated clients at the connection limit, and rejects users over their connection quota (D76)', async () => {
    await listen();
    const user = connect();
    await user.ask(auth);
    const evicted = Array.from({ length: 7 }, () => once(connect().socket, 'end'));
    for (let n = 0; n < 5; n++) expect(await connect().ask(auth)).to.equal('OK');
    await Promise.all(evicted.slice(0, 5));
    expect(await lastReply(`${auth}\r\nPING\r\n`, 2)).to.equal(
      '-ERR max number of clients reached',
    );
    expect(await user.ask('PING')).to.equal('PONG');
  });

  it('disconnects clients and subscribers whose certificate has expired, unless they have a token (D78)', async () => {
    await listen();
    state.identity = certificate;
    const [client, subscriber, withToken] = [connect(), connect(), connect()];
    expect(await client.ask('PING')).to.equal('PONG');
    await subscriber.ask('SUBSCRIBE news');
    await withToken.ask(auth);
    const ended = [client, subscriber].map(({ socket }) => once(socket, 'end'));
    state.nowMs = certificate.expiresAtMs;
    listener.recheckPermissions();
    expect(await client.ask('PING')).to.match(/^-NOAUTH/);
    await Promise.all(ended);
    expect(await withToken.ask('PING')).to.equal('PONG');
  });
});
