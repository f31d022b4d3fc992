import { expect } from 'chai';
import { KeyKind, slotKey } from '../../../../storage/index.js';
import { parseSession } from '../../../../src/router/messages/convert.js';
import { KvError } from '../../../../src/runtime/errors.js';
import { slotOf } from '../../../../src/slots/slot.js';
import type { Write, WriteResult } from '../../../../src/shard/apply/command.js';
import {
  encodeExpire,
  encodeTimeCommand,
  encodeWrites,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import { bootstrapSlotState, SlotOwnership } from '../../../../src/shard/migration/slot-state.js';
import {
  bytes,
  clientId,
  get,
  ifAbsent,
  ifRevision,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../../support/command-texts.js';
import { plain } from '../../support/model.js';
import { Replica } from '../../support/replica.js';
import { toRejectionError } from '../../../../src/router/messages/rejections.js';

const valueOf = async (replica: Replica, key: string): Promise<string | undefined> => {
  const kv = await replica.get(key);
  return kv === undefined ? undefined : text(kv.value);
};

function errorOfRetry(result: WriteResult): KvError {
  if (result.kind !== 'refused') throw new Error(`the retry was answered with ${result.kind}`);
  return toRejectionError(result.refusal, result.pin, result.remembered);
}

describe('client sessions (which deduplicate retried writes by sequence number)', () => {
  it('R50: a retry returns the original result within a session, and is applied twice without one', async () => {
    const replica = Replica.fresh();
    await replica.one(write(increment('bare', 1)));
    await replica.one(write(increment('bare', 1)));
    expect(await valueOf(replica, 'bare')).to.equal('2');
    const kept = write(increment('kept', 1), session(1, 1));
    const first = await replica.one(kept);
    await replica.one(write(put('kept', '40')));
    expect(plain(await replica.one(kept))).to.deep.equal(plain(first));
    expect(await valueOf(replica, 'kept')).to.equal('40');
  });

  it('R50: a retry is recognised within a command, within a batch and after a restart', async () => {
    const replica = Replica.fresh();
    const once = write(increment('k', 1), session(1, 1));
    const [first, second] = await replica.write([once, once]);
    expect(plain(second)).to.deep.equal(plain(first));
    await replica.apply([encodeWrites([once], 1000), encodeWrites([once], 1001)]);
    const again = await Replica.load(replica.engine);
    expect(plain(await again.one(once, 1002))).to.deep.equal(plain(first));
    expect(await valueOf(again, 'k')).to.equal('1');
  });

  it('R50, R42: a retry is recognised by a replica that was built from a snapshot', async () => {
    const replica = Replica.fresh();
    const once = write(increment('k', 1), session(1, 1));
    const first = await replica.one(once);
    const copy = await replica.copyTo(Replica.fresh().engine, 2);
    expect(plain(await copy.one(once))).to.deep.equal(plain(first));
    expect(await valueOf(copy, 'k')).to.equal('1');
  });

  it('D21: each operation of a batch is deduplicated separately, even if retried in another batch', async () => {
    const replica = Replica.fresh();
    const writes = [1, 2, 3].map((sequence) => write(increment('k', 1), session(1, sequence)));
    const results = await replica.write(writes);
    const alone = writes[1];
    if (alone === undefined) throw new Error('no write');
    expect(plain(await replica.one(alone))).to.deep.equal(plain(results[1]));
    const mixed = await replica.write([write(increment('k', 1), session(1, 4)), ...writes]);
    expect(plain(mixed.slice(1))).to.deep.equal(plain(results));
    expect(await valueOf(replica, 'k')).to.equal('4');
  });

  it('D21: a retry of a rejected write is rejected again, even if it would now succeed', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'text')));
    const add = write(increment('k', 1), session(1, 1));
    expect(await replica.one(add)).to.deep.equal({ kind: 'refused', refusal: 'notInteger' });
    await replica.one(write(put('k', '5')));
    expect(await replica.one(add)).to.deep.equal({ kind: 'refused', refusal: 'notInteger' });
    expect(await valueOf(replica, 'k')).to.equal('5');
  });

  it('D21: a different write with the same sequence number is rejected', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'a'), session(1, 1)));
    const before = await replica.hash();
    for (const other of [put('k', 'b'), put('k', 'a', { ttlMs: 1 }), increment('k', 1)]) {
      const result = await replica.one(write(other, session(1, 1)));
      expect(result).to.deep.equal({ kind: 'refused', refusal: 'sessionMismatch' });
    }
    expect((await replica.hash()).hash).to.equal(before.hash);
    expect(toRejectionError('sessionMismatch')).to.include({
      code: 'KV_SESSION_MISMATCH',
      outcome: 'notApplied',
    });
  });

  it('D21: a sequence number reused in another slot or by another client is a new write', async () => {
    const replica = Replica.fresh();
    await replica.one(write(increment('{1}k', 1), session(1, 1)));
    await replica.one(write(increment('{1}k', 1), session(2, 1)));
    await replica.one(write(increment('{2}k', 1), session(1, 1)));
    expect(await valueOf(replica, '{1}k')).to.equal('2');
    expect(await valueOf(replica, '{2}k')).to.equal('1');
  });

  it('D21: a write is accepted until its retry deadline (not_after), and later fails with an unknown outcome', async () => {
    const replica = Replica.fresh();
    const until = (sequence: number): ReturnType<typeof session> =>
      session(1, sequence, { notAfterMs: 2000 });
    expect(await replica.one(write(put('k', 'a'), until(1)), 2000)).to.include({ applied: true });
    const late = await replica.one(write(put('k', 'b'), until(2)), 2001);
    expect(late).to.deep.equal({ kind: 'refused', refusal: 'sessionExpired' });
    expect(await valueOf(replica, 'k')).to.equal('a');
    expect(toRejectionError('sessionExpired').outcome).to.equal('unknown');
  });

  it("D21, R53: a session's record is kept until log time has passed the latest retry deadline (not_after) of its writes", async () => {
    const replica = Replica.fresh();
    const early = write(increment('k', 1), session(1, 1, { notAfterMs: 2000 }));
    const late = write(increment('k', 1), session(1, 2, { notAfterMs: 5000 }));
    const [first] = await replica.write([early, late]);
    const due = await replica.due('k');
    expect(due.map(({ dueMs }) => dueMs)).to.deep.equal([2001]);
    // Advancing the time removes nothing, and a due index entry is rechecked against the record.
    await replica.apply([encodeTimeCommand(4000), encodeExpire(due, 4001)]);
    expect(await replica.count('k', KeyKind.session)).to.equal(1);
    expect(plain(await replica.one(early, 4500))).to.deep.equal(plain(first));
    const next = await replica.due('k');
    expect(next.map(({ dueMs }) => dueMs)).to.deep.equal([5001]);
    await replica.apply([encodeExpire(next, 5000)]);
    expect(await replica.count('k', KeyKind.session)).to.equal(1);
    await replica.apply([encodeExpire(next, 5001)]);
    expect(await replica.count('k', KeyKind.session)).to.equal(0);
    expect(await replica.due('k')).to.deep.equal([]);
    expect(await replica.one(early, 5001)).to.deep.equal({
      kind: 'refused',
      refusal: 'sessionExpired',
    });
    expect(await valueOf(replica, 'k')).to.equal('2');
  });

  it('D21: results that the client has acknowledged are removed, and a late retry of one fails with an unknown outcome', async () => {
    const replica = Replica.fresh();
    for (const sequence of [1, 2, 3])
      await replica.one(write(increment('k', 1), session(1, sequence)));
    await replica.one(write(increment('k', 1), session(1, 4, { firstUnacknowledged: 3 })));
    for (const sequence of [1, 2]) {
      expect(await replica.one(write(increment('k', 1), session(1, sequence)))).to.deep.equal({
        kind: 'refused',
        refusal: 'sessionForgotten',
      });
    }
    expect(await replica.one(write(increment('k', 1), session(1, 3)))).to.include({ value: 3 });
    expect(await valueOf(replica, 'k')).to.equal('4');
    expect(toRejectionError('sessionForgotten').outcome).to.equal('unknown');
  });

  it("D21: a delayed message cannot take back the client's acknowledgement of results (first_unacknowledged)", async () => {
    const replica = Replica.fresh();
    await replica.one(write(increment('k', 1), session(1, 10, { firstUnacknowledged: 9 })));
    await replica.one(write(increment('k', 1), session(1, 11, { firstUnacknowledged: 2 })));
    expect(await replica.one(write(increment('k', 1), session(1, 5)))).to.deep.equal({
      kind: 'refused',
      refusal: 'sessionForgotten',
    });
  });

  it('D21: reordered writes are applied once each', async () => {
    const replica = Replica.fresh();
    for (const sequence of [3, 1, 2, 3, 1, 2])
      await replica.one(write(increment('k', 10 ** (sequence - 1)), session(1, sequence)));
    expect(await valueOf(replica, 'k')).to.equal('111');
  });

  it('D21: one log entry removes a bounded number of session records', async () => {
    const replica = Replica.fresh();
    const recordBytes = async (): Promise<number> => {
      const place = { slot: slotOf(bytes('k')), instance: 0 };
      const [stored] = await replica.engine.getMany([
        slotKey(replica.prefix, place, KeyKind.session, clientId(1)),
      ]);
      return stored?.byteLength ?? 0;
    };
    const many = Array.from({ length: 600 }, (_, n) => write(put('k', 'v'), session(1, n + 1)));
    await replica.write(many);
    const [full, one] = [await recordBytes(), (await recordBytes()) / 600];
    const sizes: number[] = [];
    for (let sequence = 601; sequence <= 604; sequence++) {
      await replica.one(write(put('k', 'v'), session(1, sequence, { firstUnacknowledged: 601 })));
      sizes.push(Math.round(((await recordBytes()) - full) / one));
    }
    expect(sizes).to.deep.equal([-255, -509, -596, -595]);
  });

  it('D21: with over 1024 unacknowledged writes, a retry of the oldest is rejected instead of applied twice', async () => {
    const replica = Replica.fresh();
    const add = (sequence: number): ReturnType<typeof write> =>
      write(increment('k', 1), session(1, sequence));
    await replica.write(Array.from({ length: 1024 }, (_, n) => add(n + 1)));
    expect(await replica.one(add(1))).to.include({ value: 1 });
    expect(await replica.one(add(1025))).to.include({ value: 1025 });
    expect(await replica.one(add(1))).to.deep.equal({
      kind: 'refused',
      refusal: 'sessionForgotten',
    });
    expect(await replica.one(add(2))).to.include({ value: 2 });
    expect(await valueOf(replica, 'k')).to.equal('1025');
  });

  describe('D21: a retried write whose original result contained a value', () => {
    const value = { large: 'x'.repeat(5000), small: 'x'.repeat(50) };
    const returnPrevious = true;
    const showing: Readonly<Record<string, Write['operation']>> = {
      put: put('k', 'new', { returnPrevious }),
      'put with another revision as its condition': put('k', 'new', { condition: ifRevision(99) }),
      'put on the condition that the key is absent': put('k', 'new', { condition: ifAbsent }),
      delete: remove('k', { returnPrevious }),
      'delete with another revision as its condition': remove('k', { condition: ifRevision(99) }),
      transaction: transaction([], [get('k'), remove('k')]),
      'transaction that runs "else"': transaction(
        [{ kind: 'exists', key: bytes('k'), exists: false }],
        [],
        [get('k')],
      ),
    };
    for (const [name, operation] of Object.entries(showing)) {
      it(`returns the value again, or reports that it was not kept: ${name}`, async () => {
        const small = Replica.fresh();
        await small.one(write(put('k', value.small)));
        const first = await small.one(write(operation, session(1, 1)));
        expect(plain(first)).to.satisfy((shown: unknown) =>
          JSON.stringify(shown).includes(value.small),
        );
        expect(plain(await small.one(write(operation, session(1, 1))))).to.deep.equal(plain(first));

        const large = Replica.fresh();
        await large.one(write(put('k', value.large)));
        await large.one(write(operation, session(1, 1)));
        const before = await large.get('k');
        const refused = { kind: 'refused', refusal: 'resultForgotten' };
        expect(await large.one(write(operation, session(1, 1)))).to.include(refused);
        expect(await large.get('k'), 'nothing is carried out twice').to.deep.equal(before);
      });
    }

    it("D62: still reports the revision and whether the write's condition held, if the value was too large to keep", async () => {
      const absent = [{ kind: 'exists', key: bytes('k'), exists: false }] as const;
      const stale = { condition: ifRevision(99) };
      for (const [operation, succeeded, outcome] of [
        [put('k', 'v', { condition: ifAbsent }), false, 'notApplied'],
        [put('k', 'v', stale), false, 'notApplied'],
        [remove('k', stale), false, 'notApplied'],
        [transaction(absent, [put('k', 'v')], [get('k')]), false, 'notApplied'],
        [transaction(absent, [], [get('k'), put('k', 'v')]), false, 'unknown'],
        [transaction([], [get('k'), put('k', 'v')]), true, 'unknown'],
        [remove('k', { returnPrevious: true }), true, 'unknown'],
      ] as const) {
        const replica = Replica.fresh();
        await replica.one(write(put('k', value.large)));
        const first = await replica.one(write(operation, session(1, 1)));
        const { fields, message } = errorOfRetry(
          await replica.one(write(operation, session(1, 1))),
        );
        expect(fields).to.include({ code: 'KV_SESSION_FORGOTTEN', succeeded, outcome });
        expect(first).to.have.property('revision', fields.revision);
        expect(fields.limit).to.equal(succeeded ? 4096 : undefined);
        expect(message).to.match(succeeded ? /has applied/ : /^the condition .* did not hold/);
      }
    });

    it('returns all results of a 1000-put transaction again, but only if they consist of revisions alone', async () => {
      const puts = Array.from({ length: 1000 }, (_, n) => put(`{s}${n}`, 'v'));
      const replica = Replica.fresh();
      const all = write(transaction([], puts), session(1, 1));
      const first = await replica.one(all);
      expect(first).to.have.property('results').with.length(1000);
      expect(await replica.one(all)).to.deep.equal(first);
      const others = [put('{s}', 'v', { condition: ifAbsent }), remove('{s}'), increment('{s}', 1)];
      for (const [n, other] of others.entries()) {
        const mixed = write(transaction([], [...puts, other]), session(1, 2 + n));
        await replica.one(mixed);
        const refused = { kind: 'refused', refusal: 'resultForgotten' };
        expect(await replica.one(mixed), other.kind).to.include(refused);
      }
    });

    it('gets the same result again if the key did not exist, except that an unconditional put reports its result as forgotten', async () => {
      const { put: swap, ...others } = showing;
      for (const operation of Object.values(others)) {
        const replica = Replica.fresh();
        const first = await replica.one(write(operation, session(1, 1)));
        expect(plain(await replica.one(write(operation, session(1, 1))))).to.deep.equal(
          plain(first),
        );
      }
      const replica = Replica.fresh();
      if (swap === undefined) throw new Error('no put');
      await replica.one(write(swap, session(1, 1)));
      const again = await replica.one(write(swap, session(1, 1)));
      expect(again).to.include({ kind: 'refused', refusal: 'resultForgotten' });
      expect(errorOfRetry(again))
        .to.include({ code: 'KV_SESSION_FORGOTTEN', outcome: 'unknown' })
        .and.to.have.nested.property('fields.limit', 4096);
    });
  });

  it('D21, R75: a write to a slot of another shard leaves no record, so that the owner can apply it', async () => {
    const replica = Replica.fresh();
    const slot = slotOf(bytes('k'));
    await replica.setSlotState(slot, {
      ...bootstrapSlotState,
      ownership: SlotOwnership.handedOver,
    });
    const add = write(increment('k', 1), session(1, 1));
    expect(await replica.one(add)).to.deep.equal({ kind: 'refused', refusal: 'wrongShard' });
    expect(await replica.count('k', KeyKind.session)).to.equal(0);
    await replica.setSlotState(slot, { ...bootstrapSlotState, epoch: 2 });
    expect(await replica.one(add)).to.include({ kind: 'increment', value: 1 });
  });

  it('D21: sequence numbers may be up to 2^53 - 2', () => {
    const message = { clientId: clientId(1), sequence: Number.MAX_SAFE_INTEGER - 1 };
    expect(parseSession(message)).to.include({ sequence: Number.MAX_SAFE_INTEGER - 1 });
    expect(() => parseSession({ ...message, sequence: Number.MAX_SAFE_INTEGER }))
      .to.throw(KvError, 'session.sequence')
      .that.includes({ code: 'KV_INVALID' });
  });

  it('a session with sequence numbers up to 2^53 - 1 is stored, and then rejects a write with a low number', async () => {
    const replica = Replica.fresh();
    const highest = Number.MAX_SAFE_INTEGER;
    await replica.one(write(put('k', 'v'), session(1, highest)));
    await replica.write(
      Array.from({ length: 1100 }, (_, n) => write(put('k', 'v'), session(1, highest - n))),
    );
    const result = await replica.one(write(put('k', 'v'), session(1, 5)));
    expect(result).to.deep.equal({ kind: 'refused', refusal: 'sessionForgotten' });
  });
});
