import { expect } from 'chai';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { parseFollowMethod } from '../../src/cli/redis/follow/follow-flags.js';
import { ChangedKeys } from '../../src/cli/redis/follow/notifications/changed-keys.js';
import { Probe } from '../../src/cli/redis/follow/notifications/event-classes.js';
import { NotifiedServer } from '../../src/cli/redis/follow/notifications/notified-server.js';
import { Subscriber } from '../../src/cli/redis/follow/notifications/subscriber.js';
import { KeySelection } from '../../src/cli/redis/key-selection.js';
import { parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { RedisStore } from '../../src/cli/redis/store.js';
import { messageOf } from '../../src/runtime/errors.js';
import {
  describeServer,
  repeatCall,
  useServers,
  type Source,
} from '../processes/redis/import/support.js';
import { sampleServers, type SampleServer } from '../rdb/samples.js';

const withoutConfig = ['--rename-command', 'CONFIG', ''];

async function expectFailure(promise: Promise<unknown>, message: RegExp): Promise<void> {
  expect(await promise.then(() => 'it has succeeded', messageOf)).to.match(message);
}

describe('following the notifications of a redis-server', function () {
  this.timeout(60_000);
  const opened: { close(): void }[] = [];
  afterEach(() => opened.splice(0).forEach((each) => each.close()));
  const startServer = useServers();

  interface Setup {
    readonly server?: SampleServer;
    readonly events?: string;
    readonly flags?: readonly string[];
    readonly mayProbe?: boolean;
  }
  let [from, to] = [] as unknown as [Source, Source];
  let follower: NotifiedServer;
  let target: RedisStore;
  let omissions: string[];

  async function prepare(test: Mocha.Context, setup: Setup = {}): Promise<void> {
    const { server = 'redis-7', events = 'EA', flags = [], mayProbe = false } = setup;
    [from, to] = await Promise.all([
      startServer(test, server, ['--notify-keyspace-events', events, ...flags]),
      startServer(test),
    ]);
    const open: typeof RedisConnection.open = async (...args) => {
      const connection = await RedisConnection.open(...args);
      opened.push(connection);
      return connection;
    };
    target = new RedisStore(await open(parseRedisUrl(to.url, 30_000)));
    omissions = [];
    follower = new NotifiedServer(
      parseRedisUrl(from.url, 30_000),
      { open },
      {
        target,
        selection: new KeySelection(new Map([[0, 0]])),
        pattern: undefined,
        concurrency: 64,
        mayProbe,
        onOmission: (what) => omissions.push(what),
      },
    );
    opened.push(follower);
  }

  async function scan(): Promise<void> {
    for await (const page of follower.scan()) await follower.runRound(page);
  }

  /** Runs rounds until the target has every write. The next write then waits for the next call. */
  async function catchUp(): Promise<number> {
    const caughtUp = follower.catchUp();
    await Promise.all([caughtUp, follower.runRound()]);
    return caughtUp;
  }

  for (const server of sampleServers)
    it(`copies writes, and notices FLUSHALL, on ${describeServer(server)} (D617)`, async function () {
      await prepare(this, {
        server,
        mayProbe: true,
        flags: ['--rename-command', 'FLUSHALL', 'wipe'],
      });
      await from.run('MSET a 1 b 2', 'HSET h f v');
      await scan();
      await from.run('RENAME a c', 'HSET h g w', 'EXPIRE b 9000');
      await catchUp();
      expect(await to.run('KEYS *')).to.have.members(['b', 'c', 'h']);
      expect(await to.run('HLEN h')).to.equal(2);
      expect(await to.run('TTL b')).to.be.within(8000, 9001);
      expect(await from.run('DBSIZE'), 'the probe leaves no key').to.equal(3);
      await from.run('wipe');
      await expectFailure(catchUp(), /has executed FLUSHALL/);
    });

  it('copies a key again that changes between its read and its write', async function () {
    await prepare(this);
    await from.run('SET a 1');
    await scan();
    await from.run('SET a 2');
    const write = target.write.bind(target);
    target.write = async (...args) => {
      target.write = write;
      await from.run('SET a 3');
      return write(...args);
    };
    await catchUp();
    await catchUp();
    expect(await to.run('GET a')).to.equal('3');
  });

  const losses: readonly (readonly [what: string, commands: string[], message: RegExp])[] = [
    ['its subscription is closed (D616)', ['CLIENT KILL TYPE pubsub'], /stopped sending notif/],
    ['SWAPDB (D617)', ['SWAPDB 0 1'], /has executed SWAPDB/],
    ['a FLUSHDB in a script (D617)', [repeatCall(1, `'flushdb'`)], /has executed FLUSHDB/],
    ['a reset of the statistics (D617)', ['FLUSHALL', 'CONFIG RESETSTAT'], /reset its statistics/],
    ['a demotion (D617)', ['REPLICAOF 127.0.0.1 $to'], /has failed over/],
    [
      'a demotion and a promotion (D617)',
      ['REPLICAOF 127.0.0.1 $to', 'REPLICAOF NO ONE'],
      /has failed over/,
    ],
    [
      'notifications were off for a moment (D617)',
      ['CONFIG SET notify-keyspace-events K', 'SET a 1', 'CONFIG SET notify-keyspace-events EA'],
      /has executed CONFIG SET/,
    ],
  ];
  for (const [what, commands, message] of losses)
    it(`fails after ${what}`, async function () {
      await prepare(this);
      await scan();
      await from.run(...commands.map((command) => command.replace('$to', String(to.port))));
      await expectFailure(catchUp(), message);
    });

  it('fails after its output buffer has overflowed (D616)', async function () {
    await prepare(this, { flags: ['--client-output-buffer-limit', 'pubsub', '64kb', '0', '0'] });
    await scan();
    await from.run(repeatCall(10_000, `'set',i,i`));
    await expectFailure(catchUp(), /stopped sending notifications/);
  });

  it(`fails if the setting changes on ${describeServer('redis-6')}, which does not count CONFIG SET (D618)`, async function () {
    await prepare(this, { server: 'redis-6', mayProbe: true });
    await scan();
    await from.run('CONFIG SET notify-keyspace-events Eg$lshze');
    await expectFailure(catchUp(), /lacks t\).*incomplete/);
  });

  const refusals: readonly (readonly [what: string, setup: Setup, message: RegExp])[] = [
    ['a setting that lacks classes', { events: 'Eg$lshx' }, /lacks zte: add EA/],
    ['a setting without key events', { events: 'KA' }, /lacks E: add EA/],
    ['a hidden setting without --probe', { flags: withoutConfig }, /add --probe/],
    [
      'a hidden setting that lacks classes',
      { events: 'Eg$lzt', flags: withoutConfig, mayProbe: true },
      /lacks sh: add EA/,
    ],
  ];
  for (const [what, setup, message] of refusals)
    it(`refuses ${what} (D618)`, async function () {
      await prepare(this, setup);
      await expectFailure(follower.subscribe(), message);
    });

  for (const mayProbe of [false, true])
    it(`refuses a setting without expiries on ${describeServer('valkey-9')}, ${mayProbe ? 'with' : 'without'} --probe (D618)`, async function () {
      await prepare(this, { server: 'valkey-9', events: 'Eg$lshzte', mayProbe });
      await expectFailure(follower.subscribe(), /lacks x: add EA/);
    });

  it('refuses a replica', async function () {
    await prepare(this);
    await from.run(`REPLICAOF 127.0.0.1 ${to.port}`);
    await expectFailure(follower.subscribe(), /is a replica/);
  });

  it('does not write to the source without --probe', async function () {
    await prepare(this);
    await scan();
    await catchUp();
    expect(await from.run('INFO persistence')).to.include('rdb_changes_since_last_save:0\r');
  });

  for (const events of ['EA', 'Eg$lshzt'])
    it(`follows evictions only if the setting announces them, here ${events} (D618)`, async function () {
      const flags = ['--maxmemory', '4mb', '--maxmemory-policy', 'volatile-random'];
      await prepare(this, { events, flags, mayProbe: true });
      await from.run(repeatCall(1, `'setex','cached',9000,string.rep('x',2e6)`));
      await scan();
      await from.run(repeatCall(1, `'set','kept',string.rep('x',1.5e6)`), 'PING');
      if (events !== 'EA') return expectFailure(catchUp(), /lacks e\)/);
      await catchUp();
      expect(await to.run('KEYS *')).to.deep.equal(['kept']);
    });

  it('finds changes of consumer groups, and takes them for the writes of a client (D619)', async function () {
    await prepare(this);
    const createStream = (key: string): string[] => [
      `XADD ${key} 1-1 f v`,
      `XGROUP CREATE ${key} g 0`,
      `XGROUP CREATECONSUMER ${key} g c`,
    ];
    await from.run(...createStream('busy'), ...createStream('idle'));
    await scan();
    // Redis has no XRESTORE, so the test records the writes of streams instead.
    expect([...follower.progress.rejected.keys()]).to.have.members(['busy', 'idle']);
    const written: string[] = [];
    target.write = (key) => Promise.resolve(written.push(String(key)) > 0);
    await from.run('EXPIRE busy 9000', 'EXPIRE idle 9000');
    await catchUp();
    for (const command of [
      'XREADGROUP GROUP g c STREAMS busy >',
      'XCLAIM busy g c 0 1-1',
      'XACK busy g 1-1',
    ]) {
      const position = await catchUp();
      written.length = 0;
      await from.run(command);
      await catchUp();
      expect(written, command).to.deep.equal(['busy']);
      expect(follower.progress.lastWrite?.position, command).to.be.above(position);
    }
  });

  it('takes a deletion for the write of a client, but not an expiry', async function () {
    await prepare(this);
    // Redis removes the expired key only when it is read.
    await from.run('DEBUG SET-ACTIVE-EXPIRE 0', 'SET a 1', 'SET b 1 PX 1', 'DEBUG SLEEP 0.003');
    await follower.subscribe();
    await from.run('GET b');
    expect(await catchUp(), 'the number of notifications').to.equal(1);
    expect(follower.progress.lastWrite).to.equal(undefined);
    await from.run('DEL a');
    await catchUp();
    expect(String(follower.progress.lastWrite?.key)).to.equal('a');
  });

  it('does not take the probe of another import for the write of a client', async function () {
    await prepare(this);
    await scan();
    const server = parseRedisUrl(from.url, 30_000);
    const [connection, probe] = [await RedisConnection.open(server), new Probe()];
    const subscriber = new Subscriber(server, (_, event, key) => void probe.noteEvent(event, key));
    opened.push(connection, subscriber);
    await subscriber.start();
    expect(await probe.findMissingClasses(connection, subscriber)).to.equal('');
    expect(await catchUp(), 'the number of notifications').to.be.above(0);
    expect(follower.progress.lastWrite).to.equal(undefined);
  });

  it(`reports the commands of modules on ${describeServer('redis-8')}`, async function () {
    await prepare(this, { server: 'redis-8' });
    await scan();
    if (String(await from.client.ask('VADD v VALUES 2 1 1 e')).startsWith('-')) this.skip();
    await catchUp();
    expect(omissions).to.deep.equal(['the data of commands such as VADD']);
  });
});

describe('the queue of changed keys', () => {
  const add = (queue: ChangedKeys, name: string, digest?: string): void =>
    queue.add({ database: 0, key: Buffer.from(name), name, digest }, 0);

  it('holds a key once, and counts it as the oldest until its copy has ended', async () => {
    const queue = new ChangedKeys();
    for (const name of 'abac') add(queue, name);
    await queue.take(
      1,
      ({ name }) => name !== 'a',
      (keys) => {
        expect(keys.map(({ name }) => name)).to.deep.equal(['b']);
        expect([queue.size, queue.oldest?.name]).to.deep.equal([3, 'a']);
        return Promise.resolve();
      },
    );
    await queue.take(
      1,
      () => true,
      () => Promise.resolve(void expect(queue.oldest?.position).to.equal(1)),
    );
    expect([queue.size, queue.oldest?.position]).to.deep.equal([1, 4]);
  });

  it('copies a key in any case once a notification has named it', () => {
    const queue = new ChangedKeys();
    add(queue, 'a', 'digest');
    add(queue, 'a');
    add(queue, 'a', 'digest');
    expect(queue.oldest).to.include({ position: 1, digest: undefined });
  });

  it('fails beyond its memory limit', () => {
    const queue = new ChangedKeys(600);
    for (const name of 'abab') add(queue, name);
    expect(() => add(queue, 'c')).to.throw(/3 changed keys behind the source/);
  });
});

describe('the flags of --follow', () => {
  it('rejects those that would have no effect', () => {
    for (const [flags, message] of [
      [{ notifications: true }, /--notifications needs --follow/],
      [{ follow: true, probe: true }, /--probe needs --notifications/],
      [{ psyncCommand: 'x' }, /--psync-command needs --follow/],
      [{ follow: true, notifications: true, queueSize: '1' }, /--queue-size concerns replication/],
    ] as const)
      expect(() => parseFollowMethod(flags)).to.throw(message);
  });
});
