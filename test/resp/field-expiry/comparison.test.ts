import { expect } from 'chai';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { KeyspaceNotifier } from '../../../src/resp/pubsub/keyspace-notifier.js';
import { parseNotificationFlags } from '../../../src/resp/pubsub/notification-flags.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { drawCommands } from '../support/random-commands.js';
import { findServer, RealRedis, type OtherServer } from '../support/real-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

/** All times are absolute, or so short that they expire at once, because the two clocks differ. */
const words = {
  key: ['{t}a', '{t}b'],
  anyKey: ['key', 'key', 'key', '{t}string'],
  name: ['f', 'g', 'h', 'i'],
  names: ['FIELDS 1 name', 'FIELDS 2 name name', 'fields 3 name name name'],
  pairs: ['FIELDS 1 name 1', 'FIELDS 2 name 2 name 3'],
  ms: ['9000000000001', '9000000001000', '70368744177663', '1'],
  condition: ['NX', 'XX', 'GT', 'lt'],
  expiry: ['PXAT ms', 'PXAT ms', 'EXAT 9000000001', 'EX 0', 'PX 0'],
  badTime: ['-1', 'x', '70368744177664', '9223372036854775807'],
  expire: ['HEXPIRE', 'HPEXPIRE', 'HEXPIREAT', 'HPEXPIREAT'],
  plain: ['HPERSIST', 'HGETDEL', 'HEXPIRETIME', 'HPEXPIRETIME'],
  setOption: ['expiry', 'FNX', 'FXX', 'KEEPTTL'],
  keyCondition: ['NX', 'XX'],
  noise: ['names', 'pairs', 'FIELDS', 'FIELDS 0', 'GT', 'LT', 'setOption', 'PERSIST', 'EX badTime'],
};

const split = (text: string): string[] => text.trim().split(/\s*[;\n]\s*/);

const validCommands = split(`
  HSET key name 1 name 2; HSET key name 1 name 2; HSETNX key name 4; HDEL key name; HINCRBY key name 1
  HINCRBYFLOAT key name 1; HLEN key; HMGET key f g h i; EXISTS key; RENAME key key; COPY key key REPLACE
  HPEXPIREAT key ms names; HPEXPIREAT key ms condition names; HEXPIREAT key 9000000001 names condition
  expire key 0 condition names; plain key names; HPEXPIRETIME key FIELDS 4 f g h i; HTTL key FIELDS 1 x
  HGETEX key expiry names; HGETEX key names PERSIST; HGETEX key names; HSETEX key setOption* pairs
  HSETEX key pairs expiry; HSCAN key 0 NOVALUES MATCH name
`);

const malformedCommands = split(`
  HSET key name 1 name 2; APPEND {t}string x; expire anyKey badTime noise*; expire anyKey 0 noise* noise
  HPEXPIREAT key ms condition* condition; plain anyKey noise*; HGETEX anyKey noise* noise
  HSETEX anyKey noise* noise; HGETEX key names PX; HSCAN anyKey 0 NOVALUES COUNT; HSETEX key FNX EX 0 noise
`);

/** Runs a command, and returns its reply followed by the notifications that it has caused. */
type Observe = (command: string) => Promise<readonly RedisValue[]>;

describe('hash field expiry, compared with a redis-server of conda-forge', function () {
  this.timeout(60_000);
  const opened: { close(): unknown }[] = [];
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
  });

  async function subscribe(address: number | string): Promise<Observe> {
    const [client, subscriber] = [new RedisClient(address), new RedisClient(address)];
    opened.push(client, subscriber);
    await subscriber.collect('PSUBSCRIBE __keyevent*');
    return async (command) => [await client.ask(command), ...(await subscriber.collect())];
  }

  async function compare(
    test: Mocha.Context,
    server: OtherServer,
    commands: readonly string[],
    count: number,
  ): Promise<void> {
    const program = findServer(server) ?? test.skip();
    const real = await RealRedis.start(['--notify-keyspace-events', 'EAn'], program);
    const broker = new PubSubBroker(() => undefined);
    const storeFlags = (): Promise<void> => Promise.resolve();
    const notifier = new KeyspaceNotifier({ broker, atEndOfTick: setImmediate, storeFlags });
    notifier.configure(parseNotificationFlags('EAn') ?? 0);
    const port = await ShardRedis.open({ broker, notifier });
    opened.push(real, port);
    const [ours, theirs] = [await subscribe(port.listener.port), await subscribe(real.path)];
    for (const argv of drawCommands({ seed: 1, count, commands, words })) {
      const command = argv.join(' ');
      expect(await ours(command), command).to.deep.equal(await theirs(command));
    }
  }

  it('gives the replies and notifications of Redis 8 for random commands', function () {
    return compare(this, 'redis-8', validCommands, 1200);
  });

  it('gives the errors of Redis 8 for malformed commands', function () {
    return compare(this, 'redis-8', malformedCommands, 800);
  });

  it('accepts the options NX and XX of HSETEX, as Valkey 9 does', function () {
    const commands = split(`
      HSETEX key keyCondition pairs; HSETEX key keyCondition FNX PXAT 9000000000001 pairs
      HSETEX key NX XX pairs; HDEL key f g h i; HPEXPIRETIME key names`);
    return compare(this, 'valkey-9', commands, 100);
  });
});
