import { expect } from 'chai';
import { Caller } from '../../../src/auth/access.js';
import { checkPermission } from '../../../src/resp/definition/permissions.js';
import type { CommandPermission } from '../../../src/resp/definition/command.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import type { RedisJobRequest } from '../../../src/resp/store/store.js';
import { sentinelPortCommands } from '../../../src/resp/commands/server/sentinel-port.js';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext, createTestStore } from '../support/command-context.js';
import { ShardRedis } from '../support/shard-redis.js';

/** The permission that each command requires. Add every new command here. */
const expected: Readonly<Record<CommandPermission, string>> = {
  open: 'auth hello quit reset',
  user: `acl asking client cluster command discard echo exec info latency multi ping readonly readwrite role script select sentinel slowlog
    swapdb time wait waitaof lastsave module unwatch unsubscribe punsubscribe sunsubscribe`,
  operate: 'bgsave config function',
  monitor: 'monitor',
  readAll: '',
  writeAll: 'flushall',
  readDatabase: 'dbsize randomkey',
  writeDatabase: 'flushdb',
  readPrefix: 'keys pubsub psubscribe scan ssubscribe subscribe',
  publish: 'publish spublish',
  copy: 'copy georadius georadiusbymember sort',
  move: 'blmove brpoplpush lmove rename rpoplpush smove',
  read: `bitcount bitfield_ro bitpos dump eval_ro evalsha_ro exists expiretime geodist geohash geopos georadius_ro
    georadiusbymember_ro geosearch get getbit getrange hexists hget hgetall hkeys hlen hmget hrandfield hscan hstrlen hvals
    httl hpttl hexpiretime hpexpiretime
    lcs lindex llen lpos lrange memory mget object pexpiretime pfcount pttl scard sdiff sinter sintercard sismember smembers
    smismember sort_ro srandmember sscan strlen substr sunion touch ttl type watch zcard zcount zdiff zinter zintercard
    zlexcount zmscore zrandmember zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank
    zscan zscore zunion xinfo xlen xpending xrange xread xrevrange digest`,
  write: `del hdel hmset hset lpush mset psetex rpush sadd set setex srem unlink zadd
    xack xackdel xadd xdel xdelex xgroup xrestore xsetid xtrim`,
  readWrite: `move append bitfield blmpop blpop brpop bzmpop bzpopmax bzpopmin decr decrby eval evalsha
    expire expireat geoadd getdel getex getset hincrby hincrbyfloat hsetnx incr incrby
    hexpire hpexpire hexpireat hpexpireat hpersist hgetdel hgetex hsetex
    incrbyfloat linsert lmpop lpop lpushx lrem lset ltrim msetnx persist pexpire pexpireat pfadd renamenx restore
    rpop rpushx setbit setnx setrange spop zincrby zmpop zpopmax zpopmin zrem zremrangebylex
    zremrangebyrank zremrangebyscore xautoclaim xclaim xreadgroup delex delifeq msetex`,
  store: `bitop geosearchstore pfmerge sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore`,
};

const users = {
  reader: { read: ['r'] },
  writer: { write: ['w'] },
  both: { read: ['r', 'w'], write: ['w'] },
  all: { read: [''], write: [''] },
};

describe('the permissions that Redis commands require', () => {
  it('are declared for every command', () => {
    const found = new Map<CommandPermission, string[]>();
    for (const command of commands.values())
      found.set(command.permission, [...(found.get(command.permission) ?? []), command.name]);
    for (const [right, names] of Object.entries(expected))
      expect(found.get(right as CommandPermission)?.toSorted(), right).to.deep.equal(
        names.match(/\S+/g)?.toSorted(),
      );
  });

  const control = new TestControl({ rights: rightsOf(users) });
  const allowed = (text: string): string => {
    const words = text.split(' ').map((word) => Buffer.from(word));
    const command = commands.get(words[0]?.toString() ?? '');
    if (command === undefined) throw new Error(`no command ${text}`);
    const may = Object.keys(users).filter((user) => {
      const access = new Caller(control, () => undefined).access(tokenOf(user));
      try {
        if (access !== undefined) checkPermission(access, command, words);
        return true;
      } catch {
        return false;
      }
    });
    return may.join(' ');
  };

  it('D107: apply to the stored keys of a numbered database, but not to channels', () => {
    const rights = rightsOf({ one: { read: ['{redis.db1}'], write: ['{redis.db1}'] } });
    const access = new Caller(new TestControl({ rights }), () => undefined).access(tokenOf('one'));
    const listDatabases = (text: string): readonly number[] => {
      const words = text.split(' ').map((word) => Buffer.from(word));
      const command = commands.get(words[0]?.toString() ?? '');
      if (command === undefined || access === undefined) throw new Error(`no command ${text}`);
      return [0, 1, 10].filter((database) => {
        try {
          checkPermission(access, command, words, database);
          return true;
        } catch {
          return false;
        }
      });
    };
    for (const text of ['get a', 'rename a b', 'scan 0', 'keys *', 'dbsize', 'flushdb'])
      expect(listDatabases(text), text).to.deep.equal([1]);
    for (const text of ['flushall', 'script flush', 'publish a b', 'subscribe a', 'psubscribe *'])
      expect(listDatabases(text), text).to.deep.equal([]);
  });

  const everyone = 'reader writer both all';
  for (const [subject, cases] of Object.entries<Readonly<Record<string, string>>>({
    'follow the prefix of a channel': {
      'publish w:news x': 'writer both all',
      'spublish r:news x': 'all',
      'subscribe r:news': 'reader both all',
      'ssubscribe r:news w:news': 'both all',
      'psubscribe r*': 'reader both all',
      'psubscribe r* *': 'all',
      'pubsub channels r*': 'reader both all',
      'pubsub shardchannels': 'all',
      'pubsub numsub r w': 'both all',
      'pubsub numpat r': 'all',
    },
    'cover every stream of a command': {
      'xread count 1 streams r w 0 0': 'both all',
      'xreadgroup group streams r streams w >': 'both all',
      'xreadgroup group g c streams w r > >': 'all',
      'xgroup create w r 0': 'writer both all',
      'xinfo consumers r w': 'reader both all',
    },
    'follow the fixed beginning of a pattern': {
      'keys r*': 'reader both all',
      'keys \\r?': 'reader both all',
      'keys [rx]*': 'all',
      'keys [^r]*': 'all',
      'keys *r': 'all',
      'keys ?r': 'all',
      'keys \\*r': 'all',
      'scan 0': 'all',
      'scan 0 count 5 MATCH r*': 'reader both all',
      'scan 0 match r* match *': 'all',
      'scan 0 type match count 5': 'all',
      'scan 0 match': everyone,
    },
    'are to read a source and to write a destination': {
      'copy r w': 'both all',
      'copy w r': 'all',
      'sort r': 'reader both all',
      'sort r store w': 'both all',
      'sort r store w store r2': 'all',
      'sort r store r2 store w': 'both all',
      'georadius r 0 0 1 m storedist w': 'both all',
      'georadiusbymember r a 1 m store r2': 'all',
      'lmove w w2 left left': 'both all',
      'rename r w': 'all',
    },
    'cover every key of MSETEX': {
      'msetex 2 w r w2 r ex 1': 'both all',
      'msetex 2 w v r v': 'all',
    },
    'keep a user from removing the scripts of others': {
      'script FLUSH': 'all',
      'script load x': everyone,
    },
  }))
    it(subject, () => {
      for (const [command, may] of Object.entries(cases))
        expect(allowed(command), command).to.equal(may);
    });

  it('D451: include read permission for a comparison with the value', () => {
    for (const command of ['set w v ifeq old', 'set w v IFDEQ old', 'set w v IFNE old'])
      expect(allowed(command), command).to.equal('both all');
  });

  it('are checked without compiling the glob pattern of KEYS or PSUBSCRIBE, which could take gigabytes of memory', () => {
    const sets = '[^]'.repeat(1_000_000);
    for (const command of ['keys', 'psubscribe', 'pubsub channels'])
      expect(allowed(`${command} r${sets}`), command).to.equal('reader both all');
  });

  it('depend on the keys that a command accesses, and include read permission for options that reveal a value, such as SET with GET', () => {
    expect({
      'get r': allowed('get r'),
      'mget r w': allowed('mget r w'),
      'set w get': allowed('set w get'),
      'set w v get': allowed('set w v get'),
      'set w v NX': allowed('set w v NX'),
      'zadd w 1 a': allowed('zadd w 1 a'),
      'zadd w incr 1 a': allowed('zadd w incr 1 a'),
      'incr w': allowed('incr w'),
      'sunionstore w r r2': allowed('sunionstore w r r2'),
      'sunionstore r w': allowed('sunionstore r w'),
      'zunionstore w 1 r': allowed('zunionstore w 1 r'),
      'geosearchstore w r': allowed('geosearchstore w r frommember a byradius 1 m'),
      'eval x 1 w': allowed('eval x 1 w'),
      'eval x 1 r': allowed('eval x 1 r'),
      'eval_ro x 1 r': allowed('eval_ro x 1 r'),
      'cluster getkeysinslot': allowed('cluster GetKeysInSlot 1 9'),
      'cluster countkeysinslot': allowed('cluster countkeysinslot 1'),
      'cluster slots': allowed('cluster slots'),
      'client unblock': allowed('client unblock 7'),
      'client id': allowed('client id'),
      ping: allowed('ping'),
    }).to.deep.equal({
      'get r': 'reader both all',
      'mget r w': 'both all',
      'set w get': 'writer both all',
      'set w v get': 'both all',
      'set w v NX': 'both all',
      'zadd w 1 a': 'writer both all',
      'zadd w incr 1 a': 'both all',
      'incr w': 'both all',
      'sunionstore w r r2': 'both all',
      'sunionstore r w': 'all',
      'zunionstore w 1 r': 'both all',
      'geosearchstore w r': 'both all',
      'eval x 1 w': 'both all',
      'eval x 1 r': 'all',
      'eval_ro x 1 r': 'reader both all',
      'cluster getkeysinslot': 'all',
      'cluster countkeysinslot': 'all',
      'cluster slots': 'reader writer both all',
      'client unblock': '',
      'client id': 'reader writer both all',
      ping: 'reader writer both all',
    });
  });
});

const work = ({ job: { execute: act, keys } }: RedisJobRequest): ReturnType<typeof act> =>
  act(
    new TransactionKeyspace({
      nowMs: 1,
      random: () => 0,
      found: keys.map((key) => [key, undefined]),
    }),
  );

describe('a Redis client with access control enabled', () => {
  const state = { rights: rightsOf(users) };
  const control = new TestControl(state);
  let listener: RespListener;
  let client: RedisClient;
  const scanned = new Set<string>();

  beforeEach(async () => {
    state.rights = rightsOf(users);
    control.reload();
    listener = await RespListener.open({
      address: { host: '127.0.0.1', port: 0 },
      limits: {
        argumentBytesMax: 1000,
        commandBytesMax: 10_000,
        argumentsMax: 100,
        keysInFlightMax: 16,
        unreadBytesMax: 100_000,
      },
      context: createTestContext({
        store: createTestStore({
          readSnapshot: () => Promise.resolve(undefined),
          commitInOnePhase: () => Promise.resolve(undefined),
          executeJob: work,
          read: (_, done) => setImmediate(done, undefined),
          write: (_, done) =>
            setImmediate(done, {
              kind: 'put',
              applied: true,
              revision: 1,
              previous: undefined,
            } as const),
          scan: ({ prefix }) => {
            scanned.add(Buffer.from(prefix).toString());
            return Promise.resolve({
              kvs: [],
              cursor: new Uint8Array(),
              done: true,
              positions: [],
              logTimeMs: 0,
            });
          },
        }),
        accessControl: control,
      }),
    });
    client = new RedisClient(listener.port);
  });
  afterEach(async () => {
    client.close();
    await listener.close();
  });

  const codes = async (...asked: readonly string[]): Promise<readonly string[]> =>
    (await client.askAll(asked)).map((reply) => String(reply).split(/[ ,]/)[0] ?? '');

  it('authenticates with AUTH or HELLO', async () => {
    const [reader, all] = [tokenOf('reader'), tokenOf('all')];
    expect(
      await codes('GET r', 'PING', 'HELLO 3', `AUTH all ${reader}`, 'AUTH wrong', 'ACL WHOAMI'),
    ).to.deep.equal(['-NOAUTH', '-NOAUTH', '-NOAUTH', '-WRONGPASS', '-WRONGPASS', '-NOAUTH']);
    expect(
      await codes(`AUTH reader ${reader}`, 'GET r', 'GET w', 'SET r 1', 'AUTH wrong', 'ACL WHOAMI'),
    ).to.deep.equal(['OK', 'null', '-NOPERM', '-NOPERM', '-WRONGPASS', 'reader']);
    expect(await codes(`AUTH ${all}`, 'ACL WHOAMI', 'RESET', 'GET r')).to.deep.equal([
      'OK',
      'all',
      'RESET',
      '-NOAUTH',
    ]);
    expect(await codes(`HELLO 2 AUTH default ${all}`, 'SET r 1')).to.deep.equal(['server', 'OK']);
  });

  it('loses its permissions when its token is revoked, even within a transaction', async () => {
    await client.ask(`AUTH ${tokenOf('both')}`);
    expect(await codes('MULTI', 'SET w 1', 'SET r 1', 'EXEC')).to.deep.equal([
      'OK',
      'QUEUED',
      '-NOPERM',
      '-EXECABORT',
    ]);
    expect(await codes('MULTI', 'SET w 1', 'GET r')).to.deep.equal(['OK', 'QUEUED', 'QUEUED']);
    state.rights = { ...state.rights, roles: [] };
    control.reload();
    expect(await codes('EXEC', 'PING')).to.deep.equal(['-EXECABORT', 'PONG']);
    state.rights = { ...state.rights, tokens: [] };
    control.reload();
    expect(await codes('PING')).to.deep.equal(['-NOAUTH']);
  });

  it('is disconnected when its permission to subscribe is revoked', async () => {
    await client.ask(`AUTH ${tokenOf('all')}`);
    await client.ask('SUBSCRIBE news');
    listener.recheckPermissions();
    const closed = new Promise((resolve) => client.socket.on('end', resolve));
    state.rights = { ...state.rights, tokens: [] };
    control.reload();
    listener.recheckPermissions();
    await closed;
  });

  for (const subscribe of ['SUBSCRIBE', 'PSUBSCRIBE', 'SSUBSCRIBE'])
    it(`stays connected after ${subscribe} until it loses permission for a channel's prefix`, async () => {
      await client.askAll([
        `AUTH ${tokenOf('both')}`,
        `${subscribe} r:news`,
        `${subscribe} w:news`,
      ]);
      listener.recheckPermissions();
      expect(await codes('PING')).to.deep.equal(['pong']);
      const closed = new Promise((resolve) => client.socket.on('end', resolve));
      state.rights = rightsOf({ ...users, both: { read: ['r'] } });
      control.reload();
      listener.recheckPermissions();
      await closed;
    });

  it('D818: needs only a login for any subscription on the Sentinel port', async () => {
    const redis = await ShardRedis.open({ accessControl: control, commands: sentinelPortCommands });
    try {
      const subscriber = redis.client();
      expect(await subscriber.ask('PSUBSCRIBE *')).to.match(/^-NOAUTH/);
      await subscriber.ask(`AUTH ${tokenOf('writer')}`);
      expect(await subscriber.ask('PUBLISH w x')).to.match(/^-ERR unknown command/);
      expect(await subscriber.ask('PSUBSCRIBE *')).to.deep.equal(['psubscribe', '*', 1]);
      expect(await subscriber.ask('SUBSCRIBE +sdown')).to.deep.equal(['subscribe', '+sdown', 2]);
      redis.listener.recheckPermissions();
      expect(await subscriber.ask('PING')).to.deep.equal(['pong', '']);
      const closed = new Promise((resolve) => subscriber.socket.on('end', resolve));
      state.rights = { ...state.rights, tokens: [] };
      control.reload();
      redis.listener.recheckPermissions();
      await closed;
    } finally {
      await redis.close();
    }
  });

  it('cannot make SCAN read keys outside the permitted prefix of its MATCH pattern, even with a forged cursor', async () => {
    await client.ask(`AUTH ${tokenOf('reader')}`);
    expect(await client.ask('SCAN 12345 MATCH r*')).to.deep.equal(['0', []]);
    expect([...scanned]).to.deep.equal(['r']);
  });

  it('needs no password while access control is disabled', async () => {
    state.rights = { ...state.rights, enabled: false };
    control.reload();
    expect(await codes('GET r', 'AUTH x', 'AUTH default x', 'ACL WHOAMI')).to.deep.equal([
      'null',
      '-ERR',
      'OK',
      'default',
    ]);
  });

  it('is identified by a token that it sent before access control was enabled', async () => {
    state.rights = { ...state.rights, enabled: false };
    control.reload();
    expect(await codes(`AUTH default ${tokenOf('reader')}`, 'AUTH reader x')).to.deep.equal([
      'OK',
      '-WRONGPASS',
    ]);
    state.rights = rightsOf(users);
    control.reload();
    expect(await codes('GET r', 'ACL WHOAMI')).to.deep.equal(['null', 'reader']);
  });
});
