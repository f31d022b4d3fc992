import { expect } from 'chai';
import {
  encodeExpire,
  encodeFlushCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { KeyCounter, rebuildWaitMs } from '../../../src/shard/reads/key-counter.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, put, remove, session, write } from '../support/command-texts.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { entryOf, Replica } from '../support/replica.js';
import { TwoShards } from '../support/two-shards.js';

describe('the key counts of a shard', () => {
  let clock: ManualClock;
  let engine: HookedEngine;
  let replica: Replica;
  let counter: KeyCounter;
  let logged: string[];

  const createCounter = ({ machine }: Replica): KeyCounter =>
    new KeyCounter({
      gate: { waitForLocks: () => Promise.resolve(), requireNoPartialCommit: () => undefined },
      machine,
      clock,
      nowMs: () => 1000,
      log: (_, __, text) => logged.push(text),
    });
  const putExpiring = (key: string, ttlMs = 5000): ReturnType<typeof write> =>
    write(put(key, 'v', { ttlMs }));
  const flush = (): Promise<unknown> =>
    replica.apply([encodeFlushCommand([{ first: 0, last: 16_383 }], 1000)]);

  /** Returns the number of all keys, and of those with a TTL. */
  async function count(from = counter): Promise<readonly number[]> {
    const { keys, expiring } = await from.count(true);
    return [keys, expiring.reduce((sum, each) => sum + each.keys, 0)];
  }

  beforeEach(async () => {
    [clock, engine, logged] = [new ManualClock(), new HookedEngine(), []];
    replica = Replica.fresh(engine);
    counter = createCounter(replica);
    await replica.write([
      putExpiring('{a}1', 2000),
      putExpiring('{a}2', 4000),
      write(put('{a}3', 'v'), session(1, 1)),
      write({ kind: 'grant', key: bytes('{a}lease'), ttlMs: 9000 }),
    ]);
  });

  it('include the keys with a TTL and their mean TTL, for each database', async () => {
    await replica.write([putExpiring('{redis.db2}k'), putExpiring('shares{redis.db2}', 6000)]);
    expect((await counter.count(true)).expiring).to.have.deep.members([
      { database: 0, keys: 3, meanTtlMs: 4000 },
      { database: 2, keys: 1, meanTtlMs: 5000 },
    ]);
  });

  it('follow overwrites, deletes, expiry and flushes without reading the engine', async () => {
    await replica.write([write(put('{a}2', 'v')), putExpiring('{a}3'), putExpiring('{a}3')]);
    await replica.write([putExpiring('b'), write(remove('b'))]);
    expect([await count(), engine.iterators]).to.deep.equal([[4, 2], 0]);
    await replica.apply([encodeExpire(await replica.due('a'), 3000)]);
    expect(await count()).to.deep.equal([3, 1]);
    await flush();
    expect(await count()).to.deep.equal([0, 0]);
  });

  it('read the slot of a numbered database again only after it has changed', async () => {
    await replica.one(write(put('{redis.db2}k', 'v')));
    await count();
    engine.iterators = 0;
    await replica.one(write(put('b', 'v')));
    expect((await counter.count(true)).databases).to.deep.include({ database: 2, keys: 1 });
    expect(engine.iterators).to.equal(0);
    await replica.write([write(remove('{redis.db2}k')), write(put('shares{redis.db2}', 'v'))]);
    expect((await counter.count(true)).databases).to.deep.include({ database: 2, keys: 0 });
  });

  it('include a migrating slot only at the shard that serves it', async () => {
    const two = new TwoShards([slotOf(bytes('a'))]);
    const countBoth = async (): Promise<string> =>
      (await Promise.all([two.source, two.target].map((each) => count(createCounter(each))))).join(
        ' ',
      );
    await two.source.write([putExpiring('{a}1'), write(put('{a}2', 'v'))]);
    await two.begin();
    await two.copyAll();
    expect(await countBoth()).to.equal('2,1 0,0');
    await two.freeze(1000);
    await two.seal();
    await two.handover();
    await two.activate();
    expect(await countBoth()).to.equal('0,0 2,1');
    await two.say(two.source, 'collect');
    expect(await countBoth()).to.equal('0,0 2,1');
  });

  describe('after a restart', () => {
    beforeEach(async () => {
      await replica.machine.load();
      engine.iterators = 0;
    });

    it('read each expiry index once, and not for DBSIZE', async () => {
      await counter.count(false);
      expect(engine.iterators).to.equal(0);
      expect([await count(), await count()].join(' ')).to.equal('4,2 4,2');
      expect([engine.iterators, engine.opened]).to.deep.equal([1, 0]);
    });

    it('include the writes before and during that read once', async () => {
      await replica.one(putExpiring('{a}before'));
      engine.onPage = async () => {
        await replica.write([write(remove('{a}1')), putExpiring('{a}4'), putExpiring('{a}5')]);
      };
      expect(await count()).to.deep.equal([6, 4]);
    });

    it('include once a write that is in the engine but not yet published', async () => {
      const batch = engine.batch();
      await replica.machine.apply([entryOf(encodeWrites([putExpiring('{a}4')], 1000), 2)], batch);
      await engine.write(batch, { sync: false });
      await count();
      replica.machine.onWritten();
      expect(await count()).to.deep.equal([5, 3]);
    });

    it('omit the keys that are flushed during that read', async () => {
      engine.onPage = async () => {
        await flush();
        await replica.one(putExpiring('{a}4'));
      };
      expect(await count()).to.deep.equal([1, 1]);
    });

    it('do not wait for the end of a slow read', async () => {
      engine.onPage = () => new Promise(() => undefined);
      const counting = count();
      clock.jump(rebuildWaitMs);
      expect([await counting, await count()].join(' ')).to.equal('4,0 4,0');
    });

    it('log a read that fails, and repeat it', async () => {
      engine.onPage = () => Promise.reject(new Error('disk'));
      expect([await count(), await count()].join(' ')).to.equal('4,0 4,2');
      expect(logged).to.have.length(1);
    });
  });
});
