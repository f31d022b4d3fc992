import { expect } from 'chai';
import { LatestValue } from '../../../src/runtime/latest-value.js';
import { ManualClock } from '../../support/manual-clock.js';
import { rightsOf, TestControl } from '../../auth/sample-permissions.js';
import { logIn } from '../support/admin-port.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('a Redis port', () => {
  let redis: ShardRedis;
  afterEach(() => redis.close());

  async function askAll(...commands: readonly string[]): Promise<string> {
    redis = await ShardRedis.open();
    return String(await redis.client().askAll(commands));
  }

  it('reports version 7.4', async () => {
    const script = 'EVAL return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM} 0';
    const replies = await askAll('INFO server', 'HELLO', script);
    expect(replies.match(/7\.\d\.\d+|\d+$/g)).to.deep.equal([
      '7.4.0',
      '7.4.0',
      '7.4.0',
      String(0x07_04_00),
    ]);
  });

  for (const write of ['SET k v', 'EVAL return(1) 0', 'FLUSHALL'])
    it(`reuses the key counts of a plain INFO for a second, but not after ${write}`, async () => {
      const clock = new ManualClock();
      let queries = 0;
      const keyCount = new LatestValue(clock, () =>
        Promise.resolve([{ keys: ++queries, expires: 0, meanTtlMs: 0 }]),
      );
      redis = await ShardRedis.open({ keyCount });
      const [reader, writer] = [redis.client(), redis.client()];
      const count = async (client = reader, line = 'INFO'): Promise<number> =>
        Number(/db0:keys=(\d+)/.exec(String(await client.askAll([line])))?.[1]);
      await reader.askAll(['GET k']);
      expect([await count(), await count(), await count(writer)]).to.deep.equal([1, 1, 1]);
      await writer.askAll([write]);
      expect([await count(writer), await count(reader, 'INFO keyspace')]).to.deep.equal([2, 3]);
      clock.jump(999);
      expect(await count()).to.equal(3);
      clock.jump(1);
      expect(await count()).to.equal(4);
    });

  it('lists no modules and no functions', async () => {
    redis = await ShardRedis.open();
    const expected = {
      'MODULE LIST': [],
      'FUNCTION LIST': [],
      'FUNCTION LIST LIBRARYNAME a* WITHCODE': [],
      'FUNCTION LIST x': '-ERR Unknown argument x',
      'FUNCTION LIST LIBRARYNAME': '-ERR library name argument was not given',
    };
    expect(await redis.client().askAll(Object.keys(expected))).to.eql(Object.values(expected));
  });

  it('accepts SET IFEQ', async () => {
    const replies = await askAll('SET k a', 'SET k b IFEQ a', 'GET k');
    expect(replies).to.equal('OK,OK,b');
  });

  it('stores that a consumer was never active', async () => {
    const replies = await askAll(
      'DEL s',
      'XGROUP CREATE s g 0 MKSTREAM',
      'XGROUP CREATECONSUMER s g ann',
      'XINFO CONSUMERS s g',
    );
    expect(replies.split('inactive,')[1]).to.equal('-1');
  });

  it('gives scripts os.clock, but nothing else of that library, and ignores their BLOCK', async () => {
    redis = await ShardRedis.open();
    const read = "redis.call('xread','block',0,'streams','s','$')";
    const reply = await redis.client().ask(`EVAL return{os.clock()>0,type(os.exit),${read}} 1 s`);
    expect(reply).to.deep.equal([1, 'nil', null]);
  });

  it('reports that all data is saved', async () => {
    redis = await ShardRedis.open({ wallMs: () => 5500 });
    const commands = ['BGSAVE SCHEDULE', 'BGSAVE x', 'LASTSAVE', 'WAITAOF 1 0 0', 'WAITAOF 2 0 0'];
    const [saved, ...others] = await redis.client().askAll(commands);
    expect(saved).to.match(/^Background saving started and had nothing to do/);
    expect(others).to.deep.equal([
      '-ERR syntax error',
      5,
      [1, 0],
      '-ERR value is out of range, value must between 0 and 1',
    ]);
    expect(await redis.client().ask('INFO persistence'))
      .to.include('rdb_last_save_time:5\r\n')
      .and.include('rdb_changes_since_last_save:0\r\n');
  });

  it('closes only the older connections for CLIENT KILL MAXAGE', async () => {
    redis = await ShardRedis.open();
    await redis.client().ask('PING');
    await redis.served.pass(2000);
    const commands = [
      'CLIENT KILL MAXAGE 3',
      'CLIENT KILL MAXAGE 2 SKIPME no',
      'CLIENT NO-TOUCH on',
      'CLIENT LIST',
    ];
    expect(String(await redis.client().askAll(commands))).to.match(/^0,1,OK,id=2 .* flags=T .*\n$/);
  });

  it('has only the default user while access control is off', async () => {
    redis = await ShardRedis.open();
    expect(await redis.client().ask('ACL LIST')).to.deep.equal([
      'user default on nopass ~* &* +@all',
    ]);
  });

  it('describes the users only to an operator', async () => {
    const rights = rightsOf({
      shop: { read: ['a', 'b *'], write: ['a', 'c'] },
      operator: { operate: true },
    });
    redis = await ShardRedis.open({ accessControl: new TestControl({ rights }) });
    const commands = ['ACL USERS', 'ACL LIST', 'ACL GETUSER operator', 'ACL GETUSER nobody'];
    for (const reply of await (await logIn(redis, 'shop')).askAll(commands))
      expect(reply).to.match(/^-NOPERM/);
    const operator = await logIn(redis, 'operator');
    expect((await operator.askAll(commands)).map(String)).to.deep.equal([
      'operator,shop',
      String.raw`user operator on +@all,user shop on ~a* %R~b\x20\** %W~c* &a* &b\x20\** &c* +@all -@admin`,
      'flags,on,passwords,,commands,+@all,keys,,channels,,selectors,',
      'null',
    ]);
    expect(await operator.ask('ACL SETUSER shop off')).to.match(/^-ERR .*quorate auth/);
  });
});
