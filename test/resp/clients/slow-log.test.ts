import { expect } from 'chai';
import { tokenOf } from '../../auth/sample-permissions.js';
import type { RedisClient } from '../../support/redis-client.js';
import { logIn, openAdminPort } from '../support/admin-port.js';
import type { ShardRedis } from '../support/shard-redis.js';

type Entry = readonly [number, number, number, readonly string[], string, string];

describe('the slow log', () => {
  const duration = { ms: 0 };
  let redis: ShardRedis;
  let operator: RedisClient;
  let shop: RedisClient;

  async function runSlowly(client: RedisClient, commands: readonly string[]): Promise<void> {
    duration.ms = 100;
    await client.askAll(commands);
    duration.ms = 99;
  }
  const read = async (client: RedisClient): Promise<readonly Entry[]> =>
    (await client.ask('SLOWLOG GET -1')) as readonly Entry[];
  const readCommands = async (client: RedisClient): Promise<readonly string[]> =>
    (await read(client)).map(([, , , words]) => words.join(' ')).toReversed();

  beforeEach(async () => {
    duration.ms = 99;
    redis = await openAdminPort(duration);
    [operator, shop] = [await logIn(redis, 'operator'), await logIn(redis, 'shop')];
  });
  afterEach(() => redis.close());

  it('records the commands that take 100 ms, with their client', async () => {
    await shop.ask('CLIENT SETNAME worker');
    await runSlowly(shop, ['ECHO a']);
    const [[id, , ...rest] = []] = await read(operator);
    const address = `127.0.0.1:${shop.socket.localPort ?? 0}`;
    expect([id, ...rest]).to.deep.equal([0, 100_000, ['ECHO', 'a'], address, 'worker']);
    expect(await operator.ask('SLOWLOG LEN')).to.equal(1);
  });

  it('bounds the number and the size of its entries, and can be turned off', async () => {
    expect(await operator.ask('CONFIG SET slowlog-max-len 10001')).to.include('0 and 10000');
    await operator.ask('CONFIG SET slowlog-max-len 2');
    await runSlowly(shop, ['ECHO a', `ECHO ${'x'.repeat(130)}`, `PING${' y'.repeat(40)}`]);
    await operator.ask('CONFIG SET slowlog-log-slower-than -1');
    await runSlowly(shop, ['ECHO b']);
    expect(await readCommands(operator)).to.deep.equal([
      `ECHO ${'x'.repeat(128)}... (2 more bytes)`,
      `PING${' y'.repeat(30)} ... (10 more arguments)`,
    ]);
  });

  it('keeps no token or password', async () => {
    const token = tokenOf('operator');
    const commands = ['AUTH', 'HELLO 2 AUTH operator', 'CONFIG SET requirepass', 'ACL SETUSER a'];
    await runSlowly(
      operator,
      commands.map((text) => `${text} ${token}`),
    );
    const logged = await readCommands(operator);
    expect(logged).to.have.length(4).and.to.include('AUTH (redacted)');
    expect(logged.join()).not.to.include(token);
  });

  it("D120: hides other users' commands from an ordinary user, who cannot reset it", async () => {
    const hr = await logIn(redis, 'hr');
    await runSlowly(shop, ['ECHO mine']);
    // The first command ends after the connection has changed its user.
    await runSlowly(hr, ['ECHO salary', `AUTH shop ${tokenOf('shop')}`]);
    expect(await readCommands(shop)).to.deep.equal(['ECHO mine']);
    expect(await shop.ask('SLOWLOG LEN')).to.equal(1);
    expect(await shop.ask('SLOWLOG RESET')).to.include('NOPERM');
    expect(await operator.askAll(['SLOWLOG LEN', 'SLOWLOG RESET', 'SLOWLOG LEN'])).to.deep.equal([
      3,
      'OK',
      0,
    ]);
  });
});
