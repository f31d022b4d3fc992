import { expect } from 'chai';
import { sleep } from '../../../src/runtime/waits.js';
import { ReadOnlyRunner } from '../../../src/shard/transactions/coordinator/read-only-runner.js';
import { RoundInterrupted } from '../../../src/shard/transactions/job.js';
import { findUnpinnedKey } from '../../../src/slots/covering-keys.js';
import type { PinRule } from '../../../src/slots/pins.js';
import { slotCount, slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import { freezeScriptTime, WorldRedis } from '../support/world-redis.js';

const [a, b, c] = [1, 2, 3].map((shard) => keyOn(shard)) as [string, string, string];

describe('listings in jobs on three shards', function () {
  this.timeout(600_000);
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
  });
  afterEach(() => world.close());

  /** Calls `start` when the next listing reaches shard 3, and delays that listing. */
  function interruptListing(start: () => void, delayMs = 50): void {
    redis.beforeScan = (shard) => {
      if (shard !== 3) return undefined;
      redis.beforeScan = () => undefined;
      start();
      return sleep(world.clock, delayMs);
    };
  }

  /** Pins an absent key of shard 1. The coordinators do not learn of the pin. */
  async function pinKey(key: Uint8Array): Promise<PinRule> {
    const [pin, none] = [toSlotOrPin(slotCount), bytes('')];
    const carried = { hashSlot: slotOf(key), after: none, next: none, end: true, records: [] };
    for (const step of [
      { kind: 'pin', pin, id: 1, isPrefix: false, key },
      { kind: 'carry', pin, isUnpinning: false, instance: 1, ...carried },
      { kind: 'pinned', pin, id: 1 },
    ] as const)
      await world.resolve(world.leader(1).shard.proposePinStep(step));
    return { slot: pin, key, isPrefix: false };
  }

  for (const [command, from, to, expected] of [
    ['KEYS *', a, c, [a]],
    ['DBSIZE', c, a, 1],
    ['SCAN 0', c, a, ['0', [c]]],
  ] as const)
    it(`D949: ${command} sees a key once while it is renamed from ${from} to ${to}`, async () => {
      await redis.run(`SET ${from} 1`);
      const renames: Promise<unknown>[] = [];
      interruptListing(() => renames.push(redis.submit([`RENAME ${from} ${to}`])));
      expect(await redis.run(`EXISTS ${b}`, command)).to.deep.equal([0, expected]);
      expect(await world.resolve(Promise.all(renames))).to.deep.equal([['OK']]);
    });

  for (const prefix of ['lock:', '{lock}:'])
    it(`D949: let only one of two scripts find no key with the prefix ${prefix}`, async () => {
      const script = `if #redis.call('keys', ARGV[1] .. '*') > 0 then return 0 end
        redis.call('set', ARGV[2], 1) return 1`;
      const lock = (own: string, name: string): Promise<unknown[]> =>
        redis.submit([['EVAL', script, 1, own, prefix, prefix + name]]);
      const replies = await world.resolve(Promise.all([lock(a, 'ann'), lock(c, 'bob')]));
      expect(replies.flat()).to.have.members([0, 1]);
    });

  it('D991: let only one of two scripts find no key in a scan of several pages', async () => {
    const filler = Array.from({ length: 1100 }, (_, n) => `{${a}}${n} 1`);
    await redis.run(`MSET ${filler.join(' ')}`);
    const script = `local cursor = '0'
      repeat
        local page = redis.call('scan', cursor, 'match', '*lock*')
        if #page[2] > 0 then return 0 end
        cursor = page[1]
      until cursor == '0'
      redis.call('set', KEYS[1], 1) return 1`;
    const locks = [b, c].map((tag) => redis.submit([['EVAL', script, 1, `{${tag}}lock`]]));
    expect((await world.resolve(Promise.all(locks))).flat()).to.have.members([0, 1]);
  });

  it('D991: get a key from RANDOMKEY that exists, although the only key keeps being renamed', async () => {
    await redis.run(`SET ${a} 1`);
    const script = `local key = redis.call('randomkey') return key and redis.call('get', key)`;
    let [holder, renamed] = [1, Promise.resolve<unknown>(undefined)];
    // The key leaves each shard just before that shard is listed.
    redis.beforeScan = (shard) => {
      if (shard !== holder) return undefined;
      holder = 0;
      const rename = redis.submit([shard === 1 ? `RENAME ${a} ${c}` : `RENAME ${c} ${a}`]);
      renamed = rename.then(() => (holder = 4 - shard));
      return sleep(world.clock, 50);
    };
    expect(await redis.run(['EVAL', script, 1, b])).to.deep.equal(['1']);
    await world.resolve(renamed);
  });

  it('D991: do not read the values of the keys that RANDOMKEY returns', async () => {
    const keys = Array.from({ length: 64 }, (_, n) => `{${a}}${n}`);
    for (const key of keys) await redis.run(['SET', key, 'v'.repeat(1_000_000)]);
    const script = `local seen, count = {}, 0
      for _ = 1, 1000 do
        local key = redis.call('randomkey')
        if not seen[key] then seen[key], count = true, count + 1 end
        if count == 43 then break end
      end
      return count`;
    expect(await redis.run(['EVAL', script, 1, b])).to.deep.equal([43]);
  });

  it('D949: run again if a slot changes after their reservations are lost', async () => {
    const count = `return redis.call('set', KEYS[1], redis.call('dbsize'))`;
    const prepares = world.link.hold('prepare', 3);
    const counted = redis.submit([['EVAL', count, 1, a]]);
    await world.until('the prepare', () => prepares.calls.length > 0);
    await world.elect(3, 1);
    const call = world.write(3, write(put(c, '1')));
    await world.until('the put', () => call.answers.length > 0);
    prepares.release();
    await world.resolve(counted);
    expect(await world.finalValues([a])).to.deep.equal(['1']);
  });

  it('D949: reuse no page that SCAN has read before the slots were held', async () => {
    const key = `{${a}}late`;
    interruptListing(() => world.write(1, write(put(key, '1'))));
    const replies = await redis.run(`EXISTS ${b}`, `SCAN 1 MATCH {${a}}*`, `KEYS {${a}}*`);
    expect(replies).to.deep.equal([0, ['0', []], [key]]);
  });

  it('D949: fail the check of an unreserved read if a listed slot has changed', async () => {
    interruptListing(() => world.write(1, write(put(a, '1'))));
    const read = redis.submit([`EXISTS ${b}`, 'DBSIZE'], {}, new ReadOnlyRunner(world));
    expect(await world.resolve(read.catch((error: unknown) => error))).to.be.instanceOf(
      RoundInterrupted,
    );
    const again = redis.submit([`EXISTS ${b}`, 'DBSIZE'], {}, new ReadOnlyRunner(world));
    expect(await world.resolve(again)).to.deep.equal([0, 1]);
  });

  it('D949: fail the check of an unreserved read if a listed slot is locked', async () => {
    const added = `{${b}}new`;
    world.link.hold('finish', 2);
    world.link.hold('status');
    interruptListing(() => void redis.submit([`SET ${c} 1`, `SET ${added} 1`]));
    const script = `return {redis.call('keys', '{${b}}*'), redis.call('get', '${c}')}`;
    const read = redis.submit([['EVAL_RO', script, 1, b]], {}, new ReadOnlyRunner(world));
    expect(await world.resolve(read.catch((error: unknown) => error))).to.be.instanceOf(
      RoundInterrupted,
    );
  });

  it('D949: wait until their node knows a new pin, and then hold it too', async () => {
    const pinned = `{${a}}pinned`;
    const rule = await pinKey(bytes(pinned));
    const list = (): Promise<unknown> => redis.run(`SET ${b} 1`, `KEYS {${a}}*`);
    expect(await list().catch((error: unknown) => error)).to.include({
      code: 'KV_MOVING',
      outcome: 'notApplied',
    });
    world.link.pins = { rules: [rule], next: rule.slot + 1 };
    const answersDuringListing: number[] = [];
    redis.beforeScan = (shard) => {
      if (shard !== 3) return undefined;
      redis.beforeScan = () => undefined;
      const { answers } = world.write(1, write(put(pinned, '1')));
      return sleep(world.clock, 50).then(() => void answersDuringListing.push(answers.length));
    };
    expect(await list()).to.deep.equal(['OK', []]);
    expect(answersDuringListing).to.deep.equal([0]);
    expect(await world.finalValues([pinned])).to.deep.equal(['1']);
  });

  it('D949: hold a hash slot although the key that usually names it is pinned', async () => {
    const rule = await pinKey(findUnpinnedKey(slotOf(bytes(a)), []));
    const list = (): Promise<unknown> => redis.run(`SET ${b} 1`, `KEYS {${a}}*`);
    expect(await list().catch((error: unknown) => error)).to.include({ code: 'KV_MOVING' });
    world.link.pins = { rules: [rule], next: rule.slot + 1 };
    expect(await list()).to.deep.equal(['OK', []]);
  });

  it('hold only the slot of a hash tag, and no slot for a continued SCAN', async () => {
    world.slotsMax = 1024;
    const lines = [`SET {${c}}1 1`, `KEYS {${c}}*`, 'SCAN 1', 'RANDOMKEY'];
    const replies = await redis.run(...lines);
    expect(replies.slice(1)).to.deep.equal([[`{${c}}1`], ['0', [`{${c}}1`]], `{${c}}1`]);
    const refusal = await redis.run(`SET ${a} 1`, 'KEYS k*').catch(String);
    expect(refusal).to.include('transactionSlotsMax');
    expect(await redis.run(`EXISTS ${a}`, 'DBSIZE')).to.deep.equal([0, 1]);
  });

  it('D950: do not commit with a listed key that has expired meanwhile', async () => {
    await redis.run(`SET ${a} 1 PX 200`);
    interruptListing(() => undefined, 300);
    const count = `return redis.call('set', KEYS[1], #redis.call('keys', '*'))`;
    await redis.run(['EVAL', count, 1, b]);
    expect(await world.finalValues([b])).to.deep.equal(['0']);
  });

  it('D950: commit although listed keys keep expiring', async () => {
    const keys = Array.from({ length: 60 }, (_, n) => `{${a}}${n}`);
    await redis.run(...keys.map((key, n) => `SET ${key} 1 PX ${100 * (n + 1)}`));
    const prefix = `{${a}}`;
    redis.beforeScan = (shard) => (shard === 3 ? sleep(world.clock, 50) : undefined);
    const script = `local keys = redis.call('keys', ARGV[1] .. '*')
      return {#keys, redis.call('del', unpack(keys))}`;
    const [counts] = await redis.run(['EVAL', script, 1, b, prefix]);
    const [listed, deleted] = counts as number[];
    expect(listed).to.equal(deleted).and.be.within(1, 59);
  });
});
