import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { keyspaceCounts } from '../../../src/observe/keyspace-counts.js';
import { hashExpiryCommands } from '../../../src/resp/commands/hash-expiry/hash-expiry.js';
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { readEarliestExpiries } from '../../../src/shard/apply/state/expiry-index.js';
import { Call } from '../../../src/shard/base/call.js';
import { readExpirySummary } from '../../../src/shard/values/field-expiry/field-codec.js';
import type { ServedShard } from '../../shard/support/served-shard.js';
import { cases } from '../../support/cases.js';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

const listNames = (count: number, prefix = 'f'): string[] =>
  Array.from({ length: count }, (_, n) => `${prefix}${n}`);
const formatPairs = (names: readonly string[]): string =>
  `FIELDS ${names.length} ${names.join(' v ')} v`;

describe('the expiry of hash fields', () => {
  let port: ShardRedis;
  let served: ServedShard;
  let client: RedisClient;
  let sweepEvents: string[];
  beforeEach(async () => {
    port = await ShardRedis.open(
      {},
      {},
      {
        argumentBytesMax: Math.max(10_000, Buffer.poolSize),
      },
    );
    served = port.served;
    client = port.client();
    sweepEvents = [];
    served.shard.onFieldEvent = (event) => sweepEvents.push(event);
    // After this first sweep, a TTL below the sweep interval of 100 ms can only expire lazily.
    await served.pass(1);
  });
  afterEach(() => port.close());

  async function expectReplies(table: Readonly<Record<string, RedisValue>>): Promise<void> {
    for (const [command, reply] of Object.entries(table))
      expect(await client.ask(command), command).to.deep.equal(reply);
  }

  /** Returns the number of expired fields that the hash `h` still stores. */
  async function countUnpurged(): Promise<number> {
    const { machine } = served.replica;
    const key = Buffer.from('h');
    const slot = machine.findSlot(key);
    const [stored] = await machine.engine.getMany([
      machine.valueKey(slot, key, machine.slotState(slot)),
    ]);
    return (stored && readExpirySummary(decodeValue(stored))?.expiredCount) ?? 0;
  }

  /** Lets time pass until the expiry index of the slot of `h` has only sessions left. */
  async function sweepAll(): Promise<void> {
    const { machine } = served.replica;
    const slot = machine.findSlot(Buffer.from('h'));
    const slotInstance = { slot, instance: machine.slotState(slot).instance };
    for (let sweeps = 0; sweeps < 300; sweeps++) {
      await served.pass(100);
      const left = await readEarliestExpiries(machine.engine, machine.prefix, slotInstance, {
        countMax: 100,
      });
      if (left.every(({ kind }) => kind === 'session')) return;
    }
    expect.fail('the sweep has left entries in the expiry index');
  }

  const firstReads: Readonly<Record<string, RedisValue>> = {
    'HGET h f': null,
    'EXISTS h': 0,
    'TYPE h': 'none',
    'HPERSIST h FIELDS 1 f': [-2],
    "EVAL_RO return(redis.pcall('HLEN','h')) 0": 0,
  };
  for (const [command, reply] of Object.entries(firstReads))
    it(`D440: is logged before the reply to ${command}`, async () => {
      await client.ask('HSETEX h PX 10 FIELDS 1 f v');
      await served.pass(9);
      await expectReplies({ 'HPTTL h FIELDS 1 f': [1], 'HTTL h FIELDS 1 f': [1] });
      await served.pass(1);
      expect(served.shard.keys).to.equal(1);
      await expectReplies({ [command]: reply });
      expect(served.shard.keys).to.equal(0);
    });

  it('aborts a transaction that watches the hash, but not for an expiry that was renewed', async () => {
    await client.ask('HSETEX h PX 10 FIELDS 2 f v g v');
    await client.ask('HPEXPIRE h 20 FIELDS 1 f');
    await client.ask('HPEXPIRE h 30 FIELDS 1 g');
    for (const result of [[2], null]) {
      await client.ask('WATCH h');
      await served.pass(10);
      await expectReplies({ MULTI: 'OK', 'HLEN h': 'QUEUED', EXEC: result });
    }
  });

  it('D442: hides many fields with one write, and purges them in batches', async () => {
    for (const prefix of 'abc')
      await client.ask(`HSETEX h PX 10 ${formatPairs(listNames(400, prefix))}`);
    await client.ask('HSET h kept 1');
    await served.pass(10);
    await expectReplies({
      'HLEN h': 1,
      'HGETALL h': ['kept', '1'],
      'HRANDFIELD h -2': ['kept', 'kept'],
      'HSCAN h 0 COUNT 5000 NOVALUES': ['0', ['kept']],
      'HDEL h c1': 0,
      'HINCRBY h c2 5': 5,
      'HTTL h FIELDS 2 c2 c3': [-1, -2],
    });
    expect(sweepEvents, 'the events of the job that ran before the first read').to.deep.equal([
      'hexpired',
    ]);
    expect(await countUnpurged()).to.be.above(1000);
    await sweepAll();
    expect(await countUnpurged()).to.equal(0);
    await expectReplies({ 'HLEN h': 2, 'HGET h c2': '5' });
  });

  it('D441: counts and shows the same fields after a write with a slower clock', async () => {
    await client.askAll(['HSET h kept 1 late 2', `HSETEX h PX 10 ${formatPairs(listNames(50))}`]);
    await served.pass(20);
    await expectReplies({ 'HLEN h': 2 });
    // A round's coordinator can compute an expiry that has already passed on the hash's shard.
    const key = Buffer.from('h');
    await served.shard.execute(
      {
        keys: [key],
        execute: (keyspace) =>
          keyspace.getOrCreate(key, 'hash').setExpiry(Buffer.from('late'), keyspace.nowMs - 15),
      },
      new Call(),
    );
    await served.pass(1);
    await client.ask('HSETEX h PX 1000 FIELDS 1 kept 1');
    await expectReplies({ 'HLEN h': 1, 'HKEYS h': ['kept'] });
    await client.ask('HPERSIST h FIELDS 1 kept');
    await sweepAll();
  });

  it('keeps wall-clock times, and revives no field, after the clocks have gone back', async () => {
    await client.askAll(['HSET h kept 1', `HSETEX h PX 10 ${formatPairs(listNames(50))}`]);
    await served.pass(10);
    await expectReplies({ 'HLEN h': 1 });
    served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    const earlierMs = served.clock.wallMs() - 3_600_000;
    served.group.lead(earlierMs);
    await expectReplies({
      'HGET h f9': null,
      'HPEXPIRE h 60 FIELDS 1 kept': [1],
      'HPEXPIRETIME h FIELDS 1 kept': [earlierMs + 60],
    });
    await served.pass(59);
    await expectReplies({ 'HLEN h': 1 });
    await served.pass(2);
    await expectReplies({ 'EXISTS h': 0 });
  });

  it('sweeps hashes that nobody reads, and reports each expiry once', async () => {
    await client.askAll(listNames(100, '{h}').map((key) => `HSETEX ${key} PX 10 FIELDS 1 f v`));
    await sweepAll();
    expect(served.shard.keys).to.equal(0);
    expect(sweepEvents).to.deep.equal(listNames(100).flatMap(() => ['hexpired', 'del']));
  });

  it('sweeps many hashes whose keys have expired too, and counts each key once', async () => {
    const expiredBefore = keyspaceCounts.expired;
    await client.askAll(
      listNames(100, '{h}').flatMap((key, n) => [
        `HSETEX ${key} PX 10 FIELDS 1 f v`,
        `PEXPIRE ${key} ${5 + 5 * (n % 3)}`,
      ]),
    );
    await sweepAll();
    expect(served.shard.keys).to.equal(0);
    expect(keyspaceCounts.expired - expiredBefore).to.equal(100);
  });

  it('lets INCR create a counter in place of a hash whose last field is due', async () => {
    await client.ask('HSETEX h PX 10 FIELDS 1 f v');
    expect(await client.ask('INCR h')).to.match(/WRONGTYPE/);
    await served.pass(10);
    await expectReplies({ 'INCR h': 1 });
  });

  it('needs no disk space to renew or remove a TTL, as for a key', () => {
    const refused = hashExpiryCommands.filter(({ needsDiskSpace }) => needsDiskSpace);
    expect(refused.map(({ name }) => name)).to.deep.equal(['hgetex', 'hsetex']);
  });

  it('lists copies of the visible fields, which keep no expired field in memory', async () => {
    // Node.js gives a copy of this size its own memory, outside the shared buffer pool.
    const value = 'v'.repeat(Buffer.poolSize / 2 + 1);
    await client.askAll([`HSET h kept ${value}`, `HSETEX h PX 10 ${formatPairs(listNames(50))}`]);
    await served.pass(10);
    await expectReplies({ 'HLEN h': 1 });
    const key = Buffer.from('h');
    const retainedBytes: number[] = [];
    await served.shard.execute(
      {
        keys: [key],
        execute: async (keyspace) => {
          for await (const page of keyspace.getOrCreate(key, 'hash').iterateElements('contents'))
            retainedBytes.push(...page.map(({ content }) => content.buffer.byteLength));
        },
      },
      new Call(),
    );
    expect(retainedBytes).to.deep.equal([value.length]);
  });

  it('agrees with a model under random commands, while time passes and the sweep runs', async () => {
    const random = new Random(1);
    // The long names differ only after the part of an index id that the expiry summary holds.
    const all = [...listNames(70), ...listNames(10, 'x'.repeat(300))];
    const ttls = new Map<string, number>();
    const drawCommands = (): string[] => {
      const rarity = 1 + random.nextInt(6);
      const names = all.filter(() => random.nextInt(rarity) === 0);
      const fields = `FIELDS ${names.length} ${names.join(' ')}`;
      const ms = 1 + random.nextInt(30);
      const choices: readonly [commands: string, toTtl: (old: number) => number][] = [
        [`HSETEX h PX ${ms} ${formatPairs(names)}`, () => ms],
        [`HSETEX h KEEPTTL ${formatPairs(names)}`, (old) => old || Infinity],
        [`HPEXPIRE h ${ms} ${fields}`, (old) => old && ms],
        [`HPERSIST h ${fields}`, (old) => old && Infinity],
        [`HGETDEL h ${fields}`, () => 0],
        ['RENAME h {h}2;RENAME {h}2 h', (old) => old],
        ['COPY h other;RENAME other h', (old) => old],
        ["EVAL redis.call('RESTORE','h',0,redis.call('DUMP','h'),'REPLACE') 1 h", (old) => old],
      ];
      const [commands, toTtl] = choices[random.nextInt(11) % choices.length] ?? expect.fail();
      for (const name of names) ttls.set(name, toTtl(ttls.get(name) ?? 0));
      return commands.split(';');
    };
    for (let step = 0; step < cases(60); step++) {
      await client.askAll(['MULTI', ...drawCommands(), ...drawCommands(), 'EXEC']);
      const ms = random.nextInt(20);
      await served.pass(ms);
      for (const [name, ttl] of ttls) ttls.set(name, Math.max(0, ttl - ms));
      if (random.nextInt(3) === 0) continue;
      const expected = all
        .map((name) => ttls.get(name) || -2)
        .map((ttl) => (ttl === Infinity ? -1 : ttl));
      const visible = all.filter((name) => ttls.get(name));
      await expectReplies({
        'HLEN h': visible.length,
        [`HPTTL h FIELDS ${all.length} ${all.join(' ')}`]: expected,
      });
      expect(await client.ask('HKEYS h')).to.have.members(visible);
    }
    await sweepAll();
    expect(served.logged).to.deep.equal([]);
  }).timeout(60_000);
});
