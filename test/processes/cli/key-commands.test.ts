/** Runs `quorate get`, `put` and `del` against three nodes with several shards. */
import { expect } from 'chai';
import { bytes, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

describe('the CLI commands get, put and del', function () {
  this.timeout(120_000);
  let running: RunningCluster;
  let quorate: QuorateCommand;

  before(async () => {
    running = await startCluster({ shards: 2 });
    quorate = new QuorateCommand(running.cluster.endpoints);
  });
  after(() => running.stop());

  it('write, read and delete a key, with durations and a session token', async () => {
    const { token } = (await quorate.json('put a 1 --ttl 10m --session-token new')) as {
      token: string;
    };
    const { kv } = await running.client.get({ key: bytes('a') });
    expect((kv?.expiresAtMs ?? 0) - Date.now()).to.be.within(480_000, 610_000);
    await quorate.expect(
      ['get', 'a', '--session-token', token, '--timeout', '20s'],
      0,
      /^1\ntoken: /,
    );
    await quorate.expect('del a', 0, /^ok, revision/);
    await quorate.expect('get a', 1, /no such key: a/);
  });

  it('warn of a TTL that was probably meant in seconds', async () => {
    await quorate.expect('put brief 1 --ttl 60', 2, /write 60s for seconds, or 60ms/);
    expect((await quorate.expect('put brief 1 --ttl 60ms', 0, /^ok/)).err).to.equal('');
  });

  it('keep a value when the output of kv scan --keys-only is given to kv load', async () => {
    await quorate.expect('put listed kept', 0, /^ok/);
    const { out } = await quorate.expect(
      'kv scan --keys-only --prefix listed -o json',
      0,
      /listed/,
    );
    expect(JSON.parse(out)).to.have.keys('key', 'revision');
    expect((await quorate.run(['kv', 'load', '-'], out)).err).to.match(/line 1.*value/);
    await quorate.expect('get listed', 0, /^kept/);
  });

  it('delete all strings and collections with a prefix, but reject an empty prefix', async () => {
    const { client } = running;
    const keys = ['user', ...Array.from({ length: 2500 }, (_, n) => `user:${n}`)];
    await client.batch(keys.map((key) => ({ put: { key: bytes(key), value: bytes('x') } })));
    await client.command(bytes('user:hash'), ['HSET', 'user:hash', 'field', 'x']);
    await quorate.expect(['del', '--prefix', ''], 2, /--prefix must not be empty/);
    await quorate.expect('del user --prefix user:', 2, /a key or --prefix, and not both/);
    for (const order of [[], ['--sorted']]) {
      const { out } = await quorate.run([
        'kv',
        'scan',
        '--prefix',
        'user:',
        '-o',
        'json',
        ...order,
      ]);
      expect(out.trimEnd().split('\n').length, 'JSON has no default limit').to.be.at.least(2500);
    }
    await quorate.expect('del --prefix user:', 0, /^ok, 2501 keys deleted\n$/);
    const remaining: (string | undefined)[] = [];
    for await (const { kvs = [] } of client.scan({ prefix: bytes('user'), collections: true }))
      remaining.push(...kvs.map(({ key }) => text(key)));
    expect(remaining).to.deep.equal(['user']);
  });

  it('count and delete the keys between two bounds, but reject an open or empty bound', async () => {
    for (const key of ['day1', 'day2', 'day3'])
      await running.client.put({ key: bytes(key), value: bytes('x') });
    await quorate.expect('del --end day3', 2, /both --start and --end/);
    await quorate.expect(['del', '--prefix', 'day', '--end', ''], 2, /--end must not be empty/);
    await quorate.expect(['del', '--start', 'day', '--end', ''], 2, /--end must not be empty/);
    await quorate.expect(['del', '--start', '', '--end', 'day3'], 2, /--start must not be empty/);
    await quorate.expect(
      ['del', '--prefix', '', '--start', 'a', '--end', 'z'],
      2,
      /--prefix must not be empty/,
    );
    await quorate.expect('del --start day3 --end day1', 0, /^ok, 0 keys deleted\n$/);
    await quorate.expect(['kv', 'count', '--end', ''], 0, /^0\n$/);
    await quorate.expect('del --prefix day --end day3', 0, /^ok, 2 keys deleted\n$/);
    await quorate.expect('kv count --prefix day', 0, /^1\n$/);
  });

  it('delete or overwrite a collection with the first write of a new client', async () => {
    for (const command of ['del list', 'del --prefix list', 'put list x']) {
      await running.client.command(bytes('list'), ['RPUSH', 'list', 'a']);
      await quorate.expect(command, 0, /^ok/);
    }
    await quorate.expect('get list', 0, /^x/);
  });

  it('store a key that kv dump then prints when its output file is /dev/stdout', async () => {
    await quorate.expect('put dumped 1', 0, /^ok/);
    await quorate.expect(
      'kv dump /dev/stdout --prefix dumped',
      0,
      /^{"key":"dumped","value":"1"}\n$/,
    );
  });
});
