import { once } from 'node:events';
import { expect } from 'chai';
import { tokenOf } from '../../auth/sample-permissions.js';
import { RedisClient } from '../../support/redis-client.js';
import { logIn, openAdminPort } from '../support/admin-port.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import type { ShardRedis } from '../support/shard-redis.js';

type Fields = Readonly<Record<string, string>>;

function parseClients(text: string): readonly Fields[] {
  const lines = text.split('\n').filter((line) => line.includes('id='));
  return lines.map(
    (line) =>
      Object.fromEntries(
        line
          .trim()
          .split(' ')
          .map((pair) => pair.split('=')),
      ) as Fields,
  );
}

const list = async (client: RedisClient, command = 'CLIENT LIST'): Promise<readonly Fields[]> =>
  parseClients(String(await client.ask(command)));

const write = (client: RedisClient, ...commands: readonly string[]): void => {
  client.socket.write(commands.map((text) => RedisClient.encode(text.split(' '))).join(''));
};

describe('the Redis CLIENT command', () => {
  let redis: ShardRedis;
  let operator: RedisClient;
  let shop: RedisClient;
  let hr: RedisClient;
  const listUsers = async (client: RedisClient, command?: string): Promise<string> =>
    (await list(client, command)).map(({ user }) => user).join(' ');

  beforeEach(async () => {
    redis = await openAdminPort();
    operator = await logIn(redis, 'operator');
    shop = await logIn(redis, 'shop');
    hr = await logIn(redis, 'hr');
  });
  afterEach(() => redis.close());

  it('lists the state of each connection', async () => {
    await shop.askAll(['CLIENT SETNAME worker', 'CLIENT SETINFO lib-name py', 'MULTI', 'GET shop']);
    await hr.askAll(['HELLO 3', 'CLIENT NO-EVICT on', 'SUBSCRIBE hr', 'PSUBSCRIBE hr*']);
    const blocked = await logIn(redis, 'shop');
    write(blocked, 'PING', 'BLPOP shop 0');
    await blocked.reply();
    const [first, second, third, fourth] = await list(operator);
    expect(first).to.include({ id: '1', flags: 'N', cmd: 'client|list', multi: '-1', resp: '2' });
    expect(second).to.include({
      addr: `127.0.0.1:${shop.socket.localPort ?? 0}`,
      laddr: `127.0.0.1:${redis.listener.port}`,
      name: 'worker',
      flags: 'x',
      multi: '1',
      'multi-mem': '7',
      'lib-name': 'py',
      user: 'shop',
    });
    expect(third).to.include({ flags: 'Pe', sub: '1', psub: '1', ssub: '0', resp: '3' });
    expect(fourth).to.include({ flags: 'b', cmd: 'blpop' });
    expect(await listUsers(operator, 'CLIENT LIST TYPE pubsub')).to.equal('hr');
    expect(await listUsers(operator, 'CLIENT LIST ID 3 99 1 3')).to.equal('hr operator');
    expect(await listUsers(operator, 'CLIENT INFO')).to.equal('operator');
  });

  it('builds one list at a time, so that unread replies stop a pipeline of them', async () => {
    await shop.ask(`CLIENT SETNAME ${'x'.repeat(1000)}`);
    const lists = await shop.askAll(Array.from({ length: 10 }, () => 'CLIENT LIST'));
    const queuedBytes = lists.map((text) => Number(parseClients(String(text))[0]?.['omem']));
    expect(queuedBytes[1]).to.be.above(1000);
    const [, queued] = await shop.askAll(['MULTI', 'CLIENT LIST', 'DISCARD']);
    expect(queued).to.include('not allowed inside a transaction');
  });

  it('rejects a name that would forge fields or bloat the list', async () => {
    const names = ['CLIENT SETNAME a\nb', 'HELLO 2 SETNAME a\nb', 'CLIENT SETINFO lib-ver a\nb'];
    for (const reply of await shop.askAll(names)) expect(reply).to.include('cannot contain spaces');
    expect(await shop.ask(`CLIENT SETNAME ${'x'.repeat(1025)}`)).to.include('1024 bytes');
  });

  it("D120: hides other users' connections from an ordinary user, who cannot close them", async () => {
    await logIn(redis, 'shop');
    // The token is valid, but not for this user name, so the connection remains that of hr.
    expect(await hr.ask(`AUTH operator ${tokenOf('shop')}`)).to.include('WRONGPASS');
    expect(await listUsers(shop)).to.equal('shop shop');
    expect(await listUsers(shop, 'CLIENT LIST ID 1 3')).to.equal('');
    const address = `127.0.0.1:${hr.socket.localPort ?? 0}`;
    const kills = ['ID 3', 'USER hr', 'USER nobody', address, 'TYPE normal'];
    expect(await shop.askAll(kills.map((text) => `CLIENT KILL ${text}`))).to.deep.equal([
      0,
      0,
      0,
      '-ERR No such client',
      1,
    ]);
    expect(await listUsers(operator)).to.equal('operator shop hr');
  });

  it('closes the connections that match all filters, and the caller after its reply', async () => {
    expect(await operator.ask('CLIENT KILL USER hr ID 2')).to.equal(0);
    expect(await operator.ask('CLIENT KILL USER nobody')).to.equal("-ERR No such user 'nobody'");
    expect(await operator.ask(`CLIENT KILL 127.0.0.1:${hr.socket.localPort ?? 0}`)).to.equal('OK');
    const port = `LADDR 127.0.0.1:${redis.listener.port}`;
    expect(await operator.ask(`CLIENT KILL ${port}`)).to.equal(1);
    const ended = once(operator.socket, 'end');
    expect(await operator.ask(`CLIENT KILL ${port} SKIPME no`)).to.equal(1);
    await ended;
  });

  it('leaves out the replies that CLIENT REPLY turns off, including errors', async () => {
    write(shop, 'CLIENT REPLY OFF', 'ECHO 1', 'NONE', 'CLIENT REPLY SKIP', 'ECHO 2', 'ECHO 3');
    expect(await shop.ask('CLIENT REPLY ON')).to.equal('OK');
    write(shop, 'CLIENT REPLY SKIP', 'NONE');
    expect(await shop.ask('ECHO 4')).to.equal('4');
    expect((await shop.askAll(['MULTI', 'CLIENT REPLY OFF', 'EXEC'])).join()).to.match(
      /not allowed inside a transaction.*EXECABORT/,
    );
    write(shop, 'CLIENT REPLY OFF');
    expect(await shop.ask('SUBSCRIBE shop')).to.deep.equal(['subscribe', 'shop', 1]);
    expect(await shop.ask('RESET')).to.equal('RESET');
  });

  it('has the fields and the errors of redis-server', async function () {
    if (!isInstalled) this.skip();
    const real = await RealRedis.start();
    const ask = async (text: string): Promise<string> =>
      (await real.send(text.split(' ').map((word) => Buffer.from(word)))).toString().trim();
    try {
      const [theirs = {}] = parseClients(await ask('CLIENT INFO'));
      const [ours = {}] = await list(operator, 'CLIENT INFO');
      // Redis 7.0 lacks three of the fields.
      const fields = Object.keys(theirs).join().replace('multi,', 'multi,watch,');
      expect(Object.keys(ours).join()).to.equal(`${fields},lib-name,lib-ver`);
      const mistakes = `client x,client getname x,client setname,client list x,client list type x,client list id x,
        client kill,client kill 1:1,client kill id 0,client kill id 1 x,client kill skipme x,client kill x y,
        client kill user x,client reply x,client no-evict x,client unblock x,client unblock 1 x,slowlog x,
        slowlog get -2,slowlog get x,slowlog get 1 2,slowlog len 1,config set slowlog-log-slower-than -2`;
      for (const text of mistakes.split(/,\s*/))
        expect(await operator.ask(text), text).to.equal(await ask(text));
    } finally {
      real.close();
    }
  });
});
