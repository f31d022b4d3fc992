import { expect } from 'chai';
import fc from 'fast-check';
import { encodeWrites } from '../../../src/shard/apply/codecs/command-codec.js';
import type { Operation, Write } from '../../../src/shard/apply/command.js';
import { refused } from '../../../src/shard/apply/commands/write-slot.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { cases } from '../../support/cases.js';
import {
  bytes,
  increment,
  put,
  session,
  text,
  transaction,
  write,
} from '../support/command-texts.js';
import { pinAt, unpinAt } from '../support/pinning.js';
import { createRound, lock, store } from '../support/planted-locks.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';
import { TwoShards } from '../support/two-shards.js';

const onePhase = (...operations: readonly Operation[]): Write =>
  write({ ...transaction([], operations), isOnePhase: true });
const setBoth = onePhase(put('a', 'new'), put('b', 'new'));
const needsRound = refused('tooManySlots');

async function readTexts(replica: Replica, ...keys: readonly string[]): Promise<unknown[]> {
  const found = await Promise.all(keys.map((key) => replica.get(key)));
  return found.map((kv) => kv && text(kv.value));
}

describe('a one-phase commit', () => {
  it('applies its operations in order, with one revision per slot, also in a pin', async () => {
    const replica = Replica.fresh();
    await replica.write([write(put('b', '1')), write(put('b', '2'))]);
    await pinAt(replica, { slot: toSlotOrPin(16384), key: bytes('{a}hot'), isPrefix: false }, 1);
    const [home, pin] = ['a', '{a}hot'].map(
      (key) => replica.machine.slotState(replica.machine.findSlot(bytes(key))).change + 1,
    );
    const result = await replica.one(
      onePhase(put('a', '5'), increment('b', 1), increment('{a}hot', 7), increment('a', 1)),
    );
    expect(result.kind === 'transaction' && result.results.slice(1)).to.deep.equal([
      { kind: 'increment', value: 3, revision: 3 },
      { kind: 'increment', value: 7, revision: pin },
      { kind: 'increment', value: 6, revision: home },
    ]);
    expect(await readTexts(replica, 'a', 'b', '{a}hot')).to.deep.equal(['6', '3', '7']);
  });

  it('T10: writes nothing if a later operation is rejected', async () => {
    const replica = Replica.fresh();
    const result = await replica.one(onePhase(put('a', '1'), put('b', 'text'), increment('b', 1)));
    expect(result).to.deep.equal(refused('notInteger'));
    expect(await readTexts(replica, 'a', 'b')).to.deep.equal([undefined, undefined]);
  });

  it('T10: writes nothing while one of its slots is locked', async () => {
    const replica = Replica.fresh();
    const finish = await lock(replica, store('b', 'round'));
    expect(await replica.one(setBoth)).to.deep.equal(needsRound);
    await finish();
    expect(await readTexts(replica, 'a', 'b')).to.deep.equal([undefined, 'round']);
  });

  it('T10: reaches the target of a migration, and writes nothing once a slot is frozen', async () => {
    const shards = new TwoShards([slotOf(bytes('b'))]);
    const { source, target } = shards;
    await shards.begin();
    await shards.copyAll();
    await source.one(onePhase(put('a', 'old'), put('b', 'old')));
    await shards.freeze(1000);
    expect(await source.one(setBoth)).to.deep.equal(needsRound);
    expect(await readTexts(source, 'a')).to.deep.equal(['old']);
    await shards.copyAll();
    const { keys, checksum } = shards.stateAt(source);
    expect(shards.stateAt(target)).to.include({ keys: 1, checksum }).and.include({ keys });
    expect(await target.one(setBoth)).to.deep.equal(needsRound);
  });

  it('cannot be encoded with a session, which apply would ignore', () => {
    expect(() => encodeWrites([{ ...setBoth, session: session(1, 1) }], 1)).to.throw('no session');
  });

  describe('with a receipt', () => {
    const attempt = (sequence: number, keyIndex = 1): Write =>
      write({
        ...transaction([], [increment('a', 1), increment('b', 1)]),
        isOnePhase: true,
        receipt: { keyIndex, sessionId: Buffer.alloc(16), sequence, resultPrefix: bytes('') },
      });

    it('D141: is not repeated at the target of a migration', async () => {
      const shards = new TwoShards(['b', 'a'].map((key) => slotOf(bytes(key))));
      await shards.source.one(attempt(1));
      await shards.migrate();
      expect(await shards.target.one(attempt(1))).to.deep.equal(needsRound);
      await shards.target.one(attempt(2));
      expect(await readTexts(shards.target, 'a', 'b')).to.deep.equal(['2', '2']);
    });

    it('D141: is not repeated after its key is pinned or unpinned', async () => {
      const replica = Replica.fresh();
      const pin = { slot: toSlotOrPin(16384), key: bytes('b'), isPrefix: false };
      await replica.one(attempt(1));
      await pinAt(replica, pin, 1);
      expect(await replica.one(attempt(1))).to.deep.equal(needsRound);
      await replica.one(attempt(2));
      await unpinAt(replica, pin);
      expect(await replica.one(attempt(2))).to.deep.equal(needsRound);
      expect(await readTexts(replica, 'a', 'b')).to.deep.equal(['2', '2']);
    });

    it('cannot be encoded with a key index that apply would not find', () => {
      expect(() => encodeWrites([attempt(1, 2)], 1)).to.throw('no key number 2');
    });
  });

  describe('at the leader', () => {
    const reserve = (served: ServedShard, key: string): Promise<unknown> =>
      served.shard.transactions.reserve({
        claim: { round: createRound(), arrivedAtMs: 0 },
        keys: [bytes(key)],
      });

    for (const key of ['a', 'b'])
      it(`is rejected at once, and not logged, while a round has reserved the slot of ${key}`, async () => {
        const served = ServedShard.leading();
        await served.written(write(put('a', 'old')));
        await reserve(served, key);
        const { length } = served.group.proposed;
        const call = served.write(setBoth);
        expect(call.result.results).to.deep.equal([needsRound]);
        await served.settle();
        expect([served.group.proposed.length, call.mayHaveApplied]).to.deep.equal([length, false]);
      });

    it('D170: makes a round wait, whichever of its slots that needs', async () => {
      const served = ServedShard.leading();
      await served.written(write(put('a', 'old')));
      served.group.atOnce = false;
      served.write(setBoth);
      let isReserved = false;
      void reserve(served, 'b').then(() => (isReserved = true));
      await served.settle();
      expect(isReserved).to.equal(false);
      await served.group.applyWaiting();
      await served.until('the reservation', () => isReserved);
    });
  });
});

describe('an increment', () => {
  it('accepts exactly the safe integers in decimal without leading zeros', async () => {
    const replica = Replica.fresh();
    const limit = BigInt(Number.MAX_SAFE_INTEGER);
    const texts = fc.oneof(
      fc.stringMatching(/^[-+ /:.e0-9]{0,4}$/),
      fc.stringMatching(/^-?\d{14,18}$/),
      fc
        .tuple(fc.constantFrom('', '-'), fc.bigInt(limit - 9n, limit + 9n))
        .map((parts) => parts.join('')),
    );
    const property = fc.asyncProperty(texts, async (stored) => {
      const [, result] = await replica.write([write(put('n', stored)), write(increment('n', 0))]);
      const isValid = /^-?(0|[1-9]\d*)$/.test(stored) && Number.isSafeInteger(Number(stored));
      if (isValid) expect(result).to.include({ value: Number(stored) + 0 });
      else expect(result).to.deep.equal(refused('notInteger'));
    });
    await fc.assert(property, { numRuns: cases(1000), examples: [['-0'], ['-'], [''], ['01']] });
  });
});
