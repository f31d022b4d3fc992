import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { idleMsMax } from '../../../src/shard/checking/check-runs.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { countSlots } from '../../../src/slots/slot-spans.js';
import { drawCommands } from '../../resp/support/random-commands.js';
import { cases, chooseSize, itWithAllCases } from '../../support/cases.js';
import { bytes, text } from '../support/command-texts.js';
import { lock, persist } from '../support/planted-locks.js';
import { encodeMigrationStep } from '../../../src/shard/apply/codecs/command-codec.js';
import { toEmptyStepArgs } from '../../../src/shard/migration/migration-step.js';
import { damageCases, fillSortedSet, fillStream } from './damage-cases.js';
import { DamagedShard, range, words } from './damaged-shard.js';

const slot = slotOf(bytes('k'));

/** Commands on one key of each type, with enough elements to cross the thresholds of their forms. */
const randomCommands = {
  commands: [
    'ZADD z n m n m',
    `ZADD z ${words(140, (n) => `n z${n}`)}`,
    'ZREM z m',
    'ZPOPMAX z n',
    'ZPOPMIN z',

    'ZADD z 1 long',
    'ZADD z 99 long',
    'ZREM z long',
    'ZREMRANGEBYSCORE z n n',
    'COPY z z2 REPLACE',

    `SADD s ${words(140, (n) => `s${n}`)}`,
    'SADD s m',
    'SPOP s n',
    'SPOP s 120',
    'SUNIONSTORE s2 s',
    `HSET h ${words(60, (n) => `f${n} m`)}`,
    'HSET h m n',
    'HDEL h m',
    'HPERSIST h FIELDS 1 m',
    'HPEXPIRE h n FIELDS 2 m m',
    `HPEXPIRE h n FIELDS 50 ${words(50, (n) => `f${n}`)}`,

    `RPUSH l ${words(140, () => 'm')}`,
    'LPOP l n',
    'LREM l n m',
    'LTRIM l n -3',
    'LINSERT l BEFORE m m',
    'SETRANGE t offset m',
    'APPEND t m',
    'COPY t t2 REPLACE',
    'SETBIT t offset 0',
    ...range(6).map(() => 'XADD x 9-* f m'),
    'XTRIM x MAXLEN n',
    'XDEL x id',
    'XGROUP CREATE x g 0',
    'XGROUP DESTROY x g',
    ...range(3).map(() => 'XREADGROUP GROUP g m COUNT n STREAMS x >'),

    'XAUTOCLAIM x g m 0 0 COUNT 2',
    'XGROUP DELCONSUMER x g m',
    'XGROUP SETID x g 0',
    'COPY x x2 REPLACE',
    'XTRIM x MAXLEN n DELREF',
    'XACK x g id id',
    'XTRIM x MAXLEN n ACKED',
  ],
  words: {
    n: ['1', '2', '3', '5', '9'],
    m: ['a', 'ab', 'b', 'c'],
    g: ['g1', 'g2'],
    id: range(60).map((n) => `9-${n}`),
    long: ['a', 'b'].map((end) => 'x'.repeat(200) + end),
    offset: ['0', '70000', '90000', '900000'],
  },
};

describe('the check of collections', function () {
  this.timeout(120_000);
  let shard: DamagedShard;
  beforeEach(async () => {
    shard = await DamagedShard.open();
  });
  afterEach(() => shard.close());

  for (const { name, fill, damage, contradiction, lostCount = 0, repaired } of damageCases)
    it(`finds ${name}, and ${repaired ? 'repairs it' : 'leaves it as it is'}`, async () => {
      await shard.run(...fill, 'EXPIRE k 5000');
      expect(await shard.check()).to.deep.equal([]);
      await damage(shard);
      const before = await shard.readValue('k');
      const [found, ...others] = await shard.check();
      expect(others).to.deep.equal([]);
      expect(found).to.include({ lostCount, state: repaired ? 'repairable' : 'unrepairable' });
      expect(found?.contradictions.join()).to.match(contradiction);
      expect(await shard.readValue('k')).to.deep.equal(before);
      const state = repaired ? 'repaired' : 'unrepairable';
      expect(await shard.check({ shouldRepair: true })).to.deep.equal([{ ...found, state }]);
      expect(await shard.check()).to.deep.equal(repaired ? [] : [found]);
      expect(await shard.redis.ask('TTL k')).to.equal(5000);
      for (const [command, reply] of repaired ?? [])
        expect(await shard.redis.ask(command), command).to.deep.equal(reply);
    });

  it('finds nothing after random commands, none of which fails as damaged', async () => {
    const drawn = drawCommands({
      seed: 1,
      count: cases(chooseSize({ small: 500, full: 1500 })),
      ...randomCommands,
    }).map((each) => each.join(' '));
    while (drawn.length > 0) {
      const replies = await shard.redis.askAll(drawn.splice(0, 20));
      expect(replies.filter((reply) => /^-.*(damaged|internal)/.test(String(reply)))).to.deep.equal(
        [],
      );
      shard.served.clock.stall(2);
      expect(await shard.check()).to.deep.equal([]);
    }
  });

  itWithAllCases(
    'finds nothing in a stream with unswept entries, consumers and groups',
    async () => {
      const read = (group: string, consumer: string): string =>
        `XREADGROUP GROUP ${group} ${consumer} COUNT 1500 STREAMS k >`;
      await shard.run(...fillStream(4600), 'XGROUP CREATE k g 0', 'XGROUP CREATE k h 0');
      for (const command of [read('g', 'a'), read('g', 'b'), read('h', 'a')])
        await shard.run(command);
      for (const command of [
        'XGROUP DELCONSUMER k g a',
        'XGROUP DESTROY k h',
        'XTRIM k MAXLEN 2500',
      ]) {
        await shard.run(command);
        expect(await shard.check(), command).to.deep.equal([]);
      }
      expect(await shard.listRecords('k')).to.have.length.above(2500 + 2 * 1500 + 2000);
    },
  );

  it('D522: brings back no entry that is marked as garbage', async () => {
    await shard.run(...fillStream(4000));
    await shard.run('XTRIM k MAXLEN 2500');
    expect(await shard.listRecords('k')).to.have.length(3000);
    await shard.editHead('k', () => ({ length: 2600, firstId: 0n }));
    expect((await shard.check({ shouldRepair: true }))[0]).to.include({ lostCount: 100 });
    expect(await shard.redis.askAll(['XLEN k', 'XRANGE k - + COUNT 1'])).to.deep.equal([
      2500,
      [['1501-0', ['f', 'v']]],
    ]);
  });

  it('brings back no field of a hash that has expired', async () => {
    const fields = words(100, (n) => `f${n}`);
    await shard.run(`HSET k ${words(200, (n) => `f${n} v`)}`, `HPEXPIRE k 5 FIELDS 100 ${fields}`);
    shard.served.clock.stall(10);
    expect(await shard.redis.ask('HLEN k')).to.equal(100);
    await shard.addToCounter('k', 32, -50);
    expect((await shard.check({ shouldRepair: true }))[0]).to.include({ state: 'repaired' });
    expect(await shard.redis.askAll(['HLEN k', 'HEXISTS k f99'])).to.deep.equal([100, 0]);
  });

  itWithAllCases(
    'finds nothing in a collection that changes whenever the check pauses',
    async () => {
      await shard.run(fillSortedSet(3000));
      let pauses = 0;
      const pause = async (): Promise<void> => {
        await shard.run(`ZADD k ${++pauses}e5 new${pauses}`, 'ZPOPMIN k 2');
      };
      expect(await shard.check({ pause })).to.deep.equal([]);
      // The walk over the empty slots pauses twice, and the others are within the collection.
      expect(pauses).to.be.above(5);
      expect(shard.checkedSlots.size).to.equal(slotCount);
    },
  );

  it('D521: waits for a round that has locked a key, and may have written only some of its pieces', async () => {
    await shard.run(fillSortedSet(200));
    await shard.addToCounter('k', 0, 1);
    const { revision } = await shard.readValue('k');
    const removal = { kind: 'remove', key: bytes('k') } as const;
    const finish = await lock(shard.served.replica, removal, [{ key: bytes('k'), revision }]);
    const checking = shard.check();
    await shard.served.settle();
    await finish();
    expect(await checking).to.deep.equal([]);
    expect(shard.checkedSlots).to.include(slot);
  });

  it('leaves out a slot that stays locked', async () => {
    await shard.run(fillSortedSet(200));
    await lock(shard.served.replica, persist('k'));
    const checking = shard.check();
    await shard.served.settle();
    await shard.served.pass(1000);
    expect(await checking).to.deep.equal([]);
    expect([shard.checkedSlots.size, shard.checkedSlots.has(slot)]).to.deep.equal([
      slotCount - 1,
      false,
    ]);
  });

  it('leaves out a slot that a migration freezes during its check', async () => {
    await shard.run(fillSortedSet(3000));
    const { replica } = shard.served;
    const steps = (['exportBegin', 'freeze'] as const).map((kind) =>
      encodeMigrationStep(
        { kind, id: 1, peer: 2, slots: toEmptyStepArgs([slot]) },
        replica.machine.logTimeMs,
      ),
    );
    const pause = async (): Promise<void> => {
      if (shard.checkedSlots.size === slot && steps.length > 0)
        await replica.apply(steps.splice(0));
    };
    expect(await shard.check({ pause })).to.deep.equal([]);
    expect([shard.checkedSlots.size, shard.checkedSlots.has(slot)]).to.deep.equal([
      slotCount - 1,
      false,
    ]);
  });

  describe('with a write before each attempt to repair', () => {
    const repairWhile = (toCommand: (n: number) => string): ReturnType<DamagedShard['check']> => {
      let attempts = 0;
      return shard.check({
        shouldRepair: true,
        beforeRepair: () => shard.run(toCommand(++attempts)),
      });
    };

    it('D523: stores the counts of the current version of a small collection', async () => {
      await shard.run(...fillStream(2));
      await shard.editHead('k', () => ({ length: 6 }));
      const [found] = await repairWhile((n) => `XADD k ${10 + n} f v`);
      expect(found).to.include({ state: 'repaired', lostCount: 4 });
      expect(await shard.redis.ask('XLEN k')).to.equal(3);
      expect(await shard.check()).to.deep.equal([]);
    });

    it('leaves a key alone that was replaced', async () => {
      await shard.run(fillSortedSet(200));
      await shard.hideMembersAbove('k', 1);
      expect(await repairWhile(() => 'SET k text')).to.deep.equal([]);
      expect(await shard.redis.ask('GET k')).to.equal('text');
    });

    itWithAllCases('repairs the bounds of a large sorted set, but not its count', async () => {
      for (let part = 0; part < 21; part++)
        await shard.run(`ZADD k ${words(1000, (n) => `${1000 * part + n} m${1000 * part + n}`)}`);
      await shard.hideMembersAbove('k', 9);
      expect((await repairWhile((n) => `ZADD k 5 a${n}`))[0]).to.include({ state: 'repaired' });
      expect(await shard.redis.ask('ZRANGE k -1 -1')).to.deep.equal(['m21000']);
      await shard.addToCounter('k', 0, 1);
      expect((await repairWhile((n) => `ZADD k 5 b${n}`))[0]).to.include({ state: 'changing' });
      expect(await shard.redis.ask('ZCARD k')).to.equal(21_000 + 1 + 1 + 3);
    });
  });

  it('D524: makes a replica forget the ranks that it has counted from a wrong bound', async () => {
    await shard.run(fillSortedSet(2000));
    await shard.hideMembersAbove('k', 1000);
    expect(await shard.redis.ask('ZRANK k m800')).not.to.equal(799);
    await shard.check({ shouldRepair: true });
    expect(await shard.redis.ask('ZRANK k m880')).to.equal(879);
  });

  describe('as a run that a caller polls', () => {
    const request = { shouldRepair: false, skippedSlots: [] };

    it('repeats unacknowledged findings, and reports no slot before its findings', async () => {
      const checks = shard.served.shard.collectionChecks;
      for (const n of range(51)) {
        await shard.run(`XADD {a}${n} 1 f v`);
        await shard.discardEntries(`{a}${n}`, 1);
      }
      checks.start('id', { ...request, skippedSlots: [{ first: 0, last: 15_000 }] });
      await shard.served.settle();
      const first = await checks.poll('id', 0);
      expect(first).to.deep.include({ isDone: false, checkedSlots: [] });
      checks.start('id', request);
      expect(await checks.poll('id', 0)).to.deep.equal(first);
      const polling = checks.poll('id', first.findings.length);
      await shard.served.pass(100);
      const last = await polling;
      expect(last).to.include({ isDone: true, collections: 51, error: '' });
      expect(countSlots(last.checkedSlots)).to.equal(slotCount - 15_001);
      expect(
        new Set([...first.findings, ...last.findings].map(({ key }) => text(key))).size,
      ).to.equal(51);
    });

    it('refuses a third run, and gives up those that nobody polls', async () => {
      const {
        shard: { collectionChecks: checks },
        group,
      } = shard.served;
      group.readsAtOnce = false;
      for (const id of ['a', 'b']) checks.start(id, request);
      expect(() => checks.start('c', request)).to.throw(KvError, /2 checks .* are running/);
      await shard.served.pass(idleMsMax);
      expect((await checks.poll('a', 0)).error).to.match(/given up/);
      checks.start('c', request);
    });

    it('ends with an error when its replica stops leading', async () => {
      await shard.run(fillSortedSet(3000));
      const {
        shard: { collectionChecks: checks },
        group,
      } = shard.served;
      checks.start('id', request);
      group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
      const { isDone, error, checkedSlots } = await checks.poll('id', 0);
      expect([isDone, countSlots(checkedSlots)]).to.deep.equal([true, slot]);
      expect(error).to.match(/no leader/);
    });
  });
});
