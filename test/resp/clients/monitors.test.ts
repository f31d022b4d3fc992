import { expect } from 'chai';
import { monitorsMax } from '../../../src/resp/clients/monitors.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { itWithAllCases } from '../../support/cases.js';
import { closedByServer, type RedisClient } from '../../support/redis-client.js';
import { logIn } from '../support/admin-port.js';
import { ShardRedis } from '../support/shard-redis.js';

const users = {
  admin: { read: [''], operate: true },
  operator: { read: ['a'], operate: true },
  app: { read: [''], write: [''] },
};

describe('MONITOR', () => {
  const state = { rights: rightsOf(users) };
  const accessControl = new TestControl(state);
  let redis: ShardRedis;
  let monitor: RedisClient;
  let app: RedisClient;

  const listCommands = async (): Promise<readonly string[]> =>
    (await monitor.collect()).map((line) => String(line).replace(/^.*?\] /, ''));

  function setAdmin(admin: typeof users.admin): void {
    state.rights = rightsOf({ ...users, admin });
    accessControl.reload();
  }

  beforeEach(async () => {
    setAdmin(users.admin);
    redis = await ShardRedis.open({ accessControl, wallMs: () => 1500 });
    [monitor, app] = [await logIn(redis, 'admin'), await logIn(redis, 'app')];
    expect(await monitor.ask('MONITOR')).to.equal('OK');
  });
  afterEach(() => redis.close());

  it('shows the time, database, client and quoted arguments of each accepted command', async () => {
    await app.askAll(['SELECT 1', 'NOTHING', 'GET', 'BGSAVE', 'SET k "\\\r\n\x00\xff']);
    const address = `127.0.0.1:${app.socket.localPort ?? 0}`;
    expect(await monitor.collect()).to.deep.equal([
      `1.500000 [0 ${address}] "SELECT" "1"`,
      String.raw`1.500000 [1 ${address}] "SET" "k" "\"\\\r\n\x00\xff"`,
    ]);
  });

  it('shows the commands of a transaction once, and nothing after RESET', async () => {
    await app.askAll(['MULTI', 'GET k', 'EXEC']);
    expect(await listCommands()).to.deep.equal(['"MULTI"', '"GET" "k"', '"EXEC"']);
    await monitor.askAll(['RESET', `AUTH ${tokenOf('admin')}`]);
    await app.ask('PING');
    expect(await listCommands()).to.deep.equal([]);
  });

  it('hides passwords (D450)', async () => {
    await app.askAll([`AUTH ${tokenOf('app')}`, `HELLO 2 AUTH app ${tokenOf('app')}`]);
    expect(await listCommands()).to.deep.equal([
      '"AUTH" "(redacted)"',
      `"HELLO" "2"${' "(redacted)"'.repeat(3)}`,
    ]);
  });

  it('shortens a large command', async () => {
    await app.ask(`SADD k${` ${'x'.repeat(130)}`.repeat(300)}`);
    expect(await monitor.reply()).to.match(
      /x\.{3} \(2 more bytes\)" "\.{3} \(47 more arguments\)"$/,
    );
  });

  it('needs the permissions to operate and to read all keys (D450)', async () => {
    for (const client of [app, await logIn(redis, 'operator')])
      expect(await client.ask('MONITOR')).to.match(/^-NOPERM/);
  });

  it('shows no command after a permission is revoked (D450)', async () => {
    const outcome = monitor.reply();
    setAdmin(users.operator);
    await app.ask('SET k secret');
    expect(await outcome).to.equal(closedByServer);
  });

  it('ends after a revocation even if no command follows', async () => {
    setAdmin(users.operator);
    redis.listener.recheckPermissions();
    await redis.served.until('the disconnect', () => redis.listener.connections === 1);
  });

  itWithAllCases(
    'disconnects a monitor that never reads, and keeps serving the others',
    async function () {
      this.timeout(60_000);
      monitor.socket.pause();
      const value = 'x'.repeat(10_000);
      const commands = Array.from({ length: 50 }, () => `SMISMEMBER k${` ${value}`.repeat(4)}`);
      for (let round = 0; round < 100 && redis.listener.connections > 1; round++)
        expect((await app.askAll(commands)).at(-1)).to.deep.equal([0, 0, 0, 0]);
      expect(redis.listener.connections).to.equal(1);
    },
  );

  it('limits the number of monitors, and frees the place of one that disconnects', async () => {
    for (let count = 1; count < monitorsMax; count++)
      await (await logIn(redis, 'admin')).ask('MONITOR');
    const late = await logIn(redis, 'admin');
    expect(await late.ask('MONITOR')).to.match(/^-ERR .* limit of 32 monitors/);
    expect(await late.ask('CLIENT LIST ID 1')).to.include(' flags=O ');
    monitor.close();
    await redis.served.until(
      'the disconnect',
      () => redis.listener.connections === monitorsMax + 1,
    );
    expect(await late.ask('MONITOR')).to.equal('OK');
  });
});
