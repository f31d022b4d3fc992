import { expect } from 'chai';
import { removalsMax } from '../../../src/shard/apply/state/recent-removals.js';
import type { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { Call } from '../../../src/shard/base/call.js';
import { createSlotHistory } from '../../../src/shard/executor/slot-history.js';
import type { SlotHistory } from '../../../src/shard/values/keyspace.js';
import { toSlotOrPin, slotOf } from '../../../src/slots/slot.js';
import { bytes, put, remove, write } from '../../shard/support/command-texts.js';
import { pinAt, unpinAt } from '../../shard/support/pinning.js';
import { Replica } from '../../shard/support/replica.js';
import { TwoShards } from '../../shard/support/two-shards.js';
import { itWithAllCases } from '../../support/cases.js';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

const lock = '{t}lock';
const comeAndGo = (key: string) => [write(put(key, 'v')), write(remove(key))];

describe('Redis WATCH of a missing key', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  let other: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    [client, other] = [redis.client(), redis.client()];
  });
  afterEach(() => redis.close());

  const exec = async (command = 'SET {t}stock 1'): Promise<RedisValue | undefined> =>
    (await client.askAll(['MULTI', command, 'EXEC'])).at(-1);

  it('D67: aborts EXEC after the key was set and flushed, but not after a flush alone', async () => {
    const flush = (): Promise<unknown> => redis.served.shard.flush([{ first: 0, last: 16_383 }]);
    await other.askAll([`SET ${lock} 1`, `DEL ${lock}`, 'SET {t}stock 0']);
    await client.ask(`WATCH ${lock}`);
    await flush();
    expect(await exec()).to.deep.equal(['OK']);
    await client.ask(`WATCH ${lock}`);
    await other.ask(`SET ${lock} 1`);
    await flush();
    expect(await exec()).to.equal(null);
  });

  for (const commands of [
    [`SET ${lock} 1`, `DEL ${lock}`],
    [`RPUSH ${lock} 1`, `LPOP ${lock}`],
    [`SET ${lock} 1`, `RENAME ${lock} {t}other`],
    ['MULTI', `SET ${lock} 1`, `DEL ${lock}`, 'EXEC'],
    ['MULTI', `SADD ${lock} 1`, `SREM ${lock} 1`, 'EXEC'],
  ])
    it(`D67: aborts EXEC after ${commands.join(', ')}`, async () => {
      for (const queued of ['SET {t}stock 1', 'GET {t}stock']) {
        await client.ask(`WATCH ${lock}`);
        for (const command of commands) await other.ask(command);
        expect(await exec(queued)).to.equal(null);
      }
      expect(await other.askAll(['GET {t}stock', `EXISTS ${lock}`])).to.deep.equal([null, 0]);
    });

  for (const isRemoved of [false, true])
    it(`D67: aborts EXEC when the key was created and expired, and is ${isRemoved ? 'removed' : 'still stored'}`, async () => {
      const { served } = redis;
      await client.ask(`WATCH ${lock}`);
      await other.ask(`SET ${lock} 1 PX 1000`);
      if (isRemoved) await served.pass(5000);
      // No timer fires, so the expiry sweep does not run.
      else served.clock.stall(5000);
      await served.until('the stored keys', () => served.shard.keys === (isRemoved ? 0 : 1));
      expect(await exec()).to.equal(null);
    });

  it('does not abort EXEC for writes to other keys, writes before WATCH, commands without an effect, or a leader change', async () => {
    await other.askAll([`SET ${lock} 1`, `DEL ${lock}`, `SET ${lock} 1 PX 1`]);
    await redis.served.pass(2);
    await client.ask(`WATCH ${lock}`);
    await redis.served.pass(5000);
    const idle = [`DEL ${lock}`, `ZADD ${lock} XX 1 a`, `LPUSHX ${lock} a`, `SREM ${lock} a`];
    for (const command of [...idle, 'SET {t}a 1', 'DEL {t}a']) await other.ask(command);
    redis.served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    redis.served.group.lead();
    expect(await exec()).to.deep.equal(['OK']);
  });

  it('D67: aborts EXEC when the key is created and deleted by Raft log entries that are not yet applied', async () => {
    const { served } = redis;
    await client.ask(`WATCH ${lock}`);
    await exec();
    await client.ask(`WATCH ${lock}`);
    served.group.atOnce = false;
    served.write(...comeAndGo(lock));
    const reply = exec();
    await served.until('a second entry', () => served.group.waiting.length === 2);
    served.group.atOnce = true;
    await served.group.applyWaiting();
    expect(await reply).to.equal(null);
  });

  it('D67: lets no write to the slot overtake a transaction that is executing', async () => {
    const { served } = redis;
    const act = (): Promise<void> => {
      served.write(...comeAndGo(lock));
      return served.settle().then(() => {
        expect(served.replica.machine.slotState(slotOf(bytes(lock))).change).to.equal(0);
      });
    };
    const work = { keys: [bytes(lock)], execute: act, isExclusive: true };
    await served.shard.execute(work, new Call());
    await served.until('the writes', () => historyOf(served.replica).position().endsWith('@2'));
  });

  it('D67: re-executes a transaction if another node may have been leader meanwhile', async () => {
    const { group, shard } = redis.served;
    let plans = 0;
    const act = (): Promise<number> => {
      if (++plans === 1) {
        group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
        group.lead();
      }
      return Promise.resolve(plans);
    };
    const work = { keys: [bytes(lock)], execute: act, isExclusive: true };
    expect(await shard.execute(work, new Call())).to.equal(2);
  });
});

function historyOf({ machine }: { readonly machine: ShardMachine }): SlotHistory {
  const slot = machine.findSlot(bytes(lock));
  return createSlotHistory(machine, slot, machine.slotState(slot));
}

describe('the history of deleted keys, which tells WATCH whether a missing key existed meanwhile', function () {
  this.timeout(30_000);
  const hadValue = (replica: Replica, position: string): boolean =>
    historyOf(replica).hadValueSince(position, bytes(lock), 0);

  it('D67: after a restart, assumes a change for a WATCH from before the last deletion, but not for a later WATCH', async () => {
    const replica = Replica.fresh();
    const before = historyOf(replica).position();
    await replica.write(comeAndGo(lock));
    const after = historyOf(replica).position();
    const restarted = await replica.crash(0);
    expect([hadValue(restarted, before), hadValue(restarted, after)]).to.deep.equal([true, false]);
  });

  itWithAllCases(
    'D67: after evicting a deletion, assumes a change for a WATCH from before that deletion, but not for a later WATCH',
    async () => {
      const replica = Replica.fresh();
      const before = historyOf(replica).position();
      await replica.write(comeAndGo(lock));
      const after = historyOf(replica).position();
      const keys = Array.from({ length: 2 * removalsMax + 1 }, (_, n) => `{other}${n}`);
      await replica.write(keys.flatMap(comeAndGo));
      expect([hadValue(replica, before), hadValue(replica, after)]).to.deep.equal([true, false]);
    },
  );

  it('D67: detects a key that was created and deleted before its slot migrated to another shard', async () => {
    const shards = new TwoShards([slotOf(bytes(lock))]);
    const before = historyOf(shards.source).position();
    await shards.source.write(comeAndGo(lock));
    await shards.migrate();
    expect(hadValue(shards.target, before)).to.equal(true);
    expect(hadValue(shards.target, historyOf(shards.target).position())).to.equal(false);
  });

  it('D67: detects a key that was created and deleted while it had a slot of its own (was pinned)', async () => {
    const replica = Replica.fresh();
    const pin = { slot: toSlotOrPin(16_384), key: bytes(lock), isPrefix: false };
    const before = historyOf(replica).position();
    await pinAt(replica, pin, 1);
    await replica.write(comeAndGo(lock));
    await unpinAt(replica, pin);
    expect(hadValue(replica, before)).to.equal(true);
  });
});

describe('Redis WATCH of a stream', () => {
  let redis: ShardRedis;
  beforeEach(async () => {
    redis = await ShardRedis.open();
  });
  afterEach(() => redis.close());

  const create = [
    'XADD {t}s 1 f v',
    'XADD {t}s 2 f v',
    'XADD {t}s 3 f v',
    'XGROUP CREATE {t}s g 0',
  ];

  async function commitsAfter(commands: readonly string[]): Promise<boolean> {
    const [client, other] = [redis.client(), redis.client()];
    for (const command of create) await other.ask(command);
    await client.ask('WATCH {t}s');
    for (const command of commands) await other.ask(command);
    return (await client.askAll(['MULTI', 'SET {t}stock 1', 'EXEC'])).at(-1) !== null;
  }

  it('ignores what its consumers do', async () => {
    const read = 'XREADGROUP GROUP g ann STREAMS {t}s >';
    const idleRead = 'XREADGROUP GROUP g bob STREAMS {t}s >';
    expect(await commitsAfter([read, idleRead, 'XACK {t}s g 1'])).to.equal(true);
  });

  for (const commands of [
    ['XADD {t}s 4 f v'],
    ['XDEL {t}s 2'],
    ['XTRIM {t}s MAXLEN 2'],
    ['XADD {t}s MAXLEN 3 4 f v'],
    ['EXPIRE {t}s 100'],
    ['DEL {t}s'],
    ['DEL {t}s', ...create],
    ['COPY {t}s {t}copy', 'RENAME {t}copy {t}s'],
  ])
    it(`aborts EXEC after ${commands.join(', ')}`, async () => {
      expect(await commitsAfter(commands)).to.equal(false);
    });
});
