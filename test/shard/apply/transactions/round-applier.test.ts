import { expect } from 'chai';
import { groupId } from '../../../../raft/index.js';
import { KeyKind, MemoryEngine, stateMachineKey } from '../../../../storage/index.js';
import { MiB } from '../../../../src/runtime/bytes.js';
import {
  decodeCommand,
  encodeAdvanceCommand,
  encodeEnableJournalCommand,
  encodeExpire,
  encodeFlushCommand,
  encodePinCommand,
  encodeTimeCommand,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import { createLease, encodeLease } from '../../../../src/shard/apply/leases/lease-codec.js';
import {
  encodeCommitCommand,
  encodeForgetCommand,
  encodePrepareCommand,
} from '../../../../src/shard/apply/transactions/commands.js';
import {
  decodePrepare,
  encodePrepare,
} from '../../../../src/shard/apply/transactions/part-codec.js';
import type { Part, PartMutation } from '../../../../src/shard/apply/transactions/part.js';
import { SlotOwnership } from '../../../../src/shard/migration/slot-state.js';
import { HistoryRing } from '../../../../src/shard/history/history-ring.js';
import { isKeyChange } from '../../../../src/shard/history/shard-event.js';
import { slotOf, toSlotOrPin } from '../../../../src/slots/slot.js';
import { slotsToSpans } from '../../../../src/slots/slot-spans.js';
import {
  bytes,
  clientId,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../../support/command-texts.js';
import {
  birth,
  create,
  perform,
  putElement,
  storeExpanded,
  sweptFrom,
} from '../../support/expanded.js';
import { grant, grantWithKeys } from '../../support/leases.js';
import {
  change,
  commit,
  drop,
  expireAt,
  finish,
  prepare,
  readPart,
  resultIn,
  round,
  store,
  vote,
} from '../../support/parts.js';
import { carryOf, pinAt, sayOfPin } from '../../support/pinning.js';
import { entryOf, Replica, WholeShard } from '../../support/replica.js';
import {
  contentOf,
  expectCounted,
  expectExactIndex,
  slotPairs,
} from '../../support/slot-content.js';
import { TwoShards } from '../../support/two-shards.js';

const home = slotOf(bytes('a'));
const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}hot'), isPrefix: true };
const moving = { kind: 'refused', refusal: 'moving' };

let replica: Replica;

function startReplica(): void {
  const ring = new HistoryRing(MiB);
  replica = Replica.fresh(undefined, 1, (...at) => new WholeShard(...at, undefined, ring));
}

/** Builds a part that reads a key and stores a value under it. */
function setPart(key: string, value = 'new', on = replica): Promise<Part> {
  return readPart(on, key, change(store(key, value)));
}

async function read(key: string, on = replica): Promise<string | undefined> {
  const found = await on.get(key);
  return found && `${text(found.value)}@${found.revision}`;
}

async function lock(key: string): Promise<void> {
  expect(await vote(replica, prepare(1, [await readPart(replica, key)]))).to.equal('valid');
}

/** Describes the key events after a log index, with one text for each log entry. */
function listEvents(after: number): readonly string[] {
  const page = replica.machine.history.read(after, Infinity);
  if (page.kind === 'gap') throw new Error(`a gap after index ${after}`);
  return page.entries.map(({ events }) =>
    events
      .filter(isKeyChange)
      .map(({ kind, key, revision, cause }) => `${kind} ${text(key)}@${revision} ${cause}`)
      .join(', '),
  );
}

for (const [name, encode] of Object.entries({ prepare, commit }))
  describe(`the validation of a ${name}`, () => {
    beforeEach(startReplica);

    it('T1: refuses all parts if one slot has another change number', async () => {
      const parts = [await setPart('b'), await setPart('a')];
      await replica.one(write(put('{a}other', 'v')));
      const before = await slotPairs(replica);
      expect(await vote(replica, encode(1, parts))).to.equal('changed');
      expect(await slotPairs(replica)).to.deep.equal(before);
      expect(replica.machine.locks.size + replica.machine.decisions.size).to.equal(0);
    });

    it('T1: refuses a part whose key has expired since the read', async () => {
      await replica.one(write(put('a', 'v', { ttlMs: 500 })));
      expect(await vote(replica, encode(1, [await setPart('a')], 1500))).to.equal('changed');
    });

    it('T1: refuses a part whose slot is frozen or has left', async () => {
      const two = new TwoShards([home]);
      const part = await setPart('a', 'new', two.source);
      await two.begin();
      await two.say(two.source, 'freeze');
      expect(await vote(two.source, encode(1, [part]))).to.equal('changed');
      await two.say(two.source, 'thaw');
      await two.migrate();
      expect(await vote(two.source, encode(2, [part]))).to.equal('changed');
      expect(await vote(two.target, encode(3, [part]))).to.equal('valid');
    });

    it('T1: refuses a part whose slot another round has locked', async () => {
      await lock('a');
      expect(await vote(replica, encode(2, [await setPart('a')]))).to.equal('changed');
    });

    it('T1: refuses a part of a hash slot that reads or writes a key of its pin', async () => {
      await pinAt(replica, pin, 1);
      const writing = await readPart(replica, 'a', change(store('{a}hot', 'v')));
      const reading = { ...writing, readSet: [{ key: pin.key, revision: 0 }], changes: [] };
      const commands = [encode(1, [writing]), encode(2, [reading])];
      expect(await vote(replica, ...commands)).to.equal('changed changed');
      const parts = [await setPart('a'), await setPart('{a}hot')];
      expect(await vote(replica, encode(3, parts))).to.equal('valid');
    });
  });

describe('a commit', () => {
  beforeEach(startReplica);

  it('gives each change its own revision, and keeps its decision until that is forgotten', async () => {
    const twice = await readPart(replica, 'a', change(store('a', '1')), change(store('{a}2', '2')));
    await vote(replica, commit(1, [twice, await readPart(replica, 'b')], 2000));
    expect([await read('a'), await read('{a}2')]).to.deep.equal(['1@1', '2@2']);
    expect(replica.change('b')).to.equal(0);
    const decided = { round: round(1), participants: [2, 3], decidedAtMs: 2000 };
    for (const { machine } of [replica, await replica.copyTo(new MemoryEngine(), 2)])
      expect([...machine.decisions.values()]).to.deep.equal([decided]);
    await replica.apply([encodeForgetCommand([round(7), round(1)], 2000)]);
    for (const { machine } of [replica, await Replica.load(replica.engine)])
      expect(machine.decisions.size).to.equal(0);
  });

  it('stores no decision for a round within one shard', async () => {
    const alone = { round: round(1), parts: [await setPart('a')], participants: [] };
    expect(await vote(replica, encodeCommitCommand(alone, 1000))).to.equal('valid');
    expect((await Replica.load(replica.engine)).machine.decisions.size).to.equal(0);
  });

  it("T3: is refused in another term than its round's", async () => {
    const late = { round: round(1, 2), parts: [await setPart('a')], participants: [groupId(2)] };
    expect(await vote(replica, encodeCommitCommand(late, 1000))).to.equal('changed');
    expect(await read('a')).to.equal(undefined);
  });

  it('T6: is refused without a part, so that a shard without slots gains no decision', async () => {
    expect(await vote(replica, commit(1, []))).to.equal('changed');
  });

  it('T7: applies a request once, also if one round has it twice', async () => {
    const recorded = { ...change(store('a', 'v')), sessionResult: resultIn(session(1, 1)) };
    const receipts = [
      { kind: 'receipt', sessionId: clientId(2), sequence: 1, result: bytes('r') },
    ] as const;
    for (const request of [recorded, { writeSet: [], receipts }]) {
      const votes: string[] = [];
      for (const changes of [[request, request], [request], [request]])
        votes.push(await vote(replica, commit(1, [await readPart(replica, 'a', ...changes)])));
      expect(votes).to.deep.equal(['changed', 'valid', 'changed']);
    }
    const content = await contentOf(replica, home);
    expect(content.sessions.size).to.equal(2);
    await expectExactIndex(replica, home, content);
  });

  it('T7: is refused after the deadline of a request, whose earlier result may be gone', async () => {
    const sessionResult = resultIn(session(1, 1, { notAfterMs: 1500 }));
    const part = await readPart(replica, 'a', { writeSet: [], sessionResult });
    expect(await vote(replica, commit(1, [part], 1501))).to.equal('changed');
  });
});

describe('a locked slot', () => {
  beforeEach(startReplica);

  it('T2: refuses every write, even if its round has only read it', async () => {
    await lock('a');
    const writes = [
      write(put('a', 'v')),
      write(remove('{a}other'), session(1, 1)),
      write(transaction([], [put('a', 'v')])),
      grant('{a}lease'),
    ];
    expect(await replica.write(writes)).to.deep.equal(writes.map(() => moving));
    expect(await perform(replica, ['a'], [store('a', 'v')])).to.equal('moving');
    expect(await slotPairs(replica)).to.deep.equal([]);
    expect(await replica.one(write(put('b', 'v')))).to.include({ applied: true });
    await replica.apply([finish(1, 'aborted')]);
    expect(await replica.one(write(put('a', 'v')))).to.include({ revision: 1 });
  });

  it('T2: names itself in a refusal if it is a pin, and leaves its hash slot writable', async () => {
    await pinAt(replica, pin, 1);
    await lock('{a}hot');
    expect(await replica.one(write(put('{a}hot', 'v')))).to.deep.equal({
      ...moving,
      pin: pin.slot,
    });
    expect(await replica.one(write(put('a', 'v')))).to.include({ applied: true });
  });

  it('T2: keeps its expired keys, sessions and garbage, and stays due for the sweep', async () => {
    await replica.one(write(put('a', 'v', { ttlMs: 500 }), session(1, 1, { notAfterMs: 1500 })));
    await create(replica, '{a}s', { type: 'set', of: birth(1), elements: [['m', '']] });
    await replica.one(write(remove('{a}s')));
    await lock('a');
    const sweep = encodeExpire(await sweptFrom(replica, home, 10), 2000);
    const before = await slotPairs(replica);
    replica.machine.dueTimes.remove(home);
    await replica.apply([sweep]);
    expect(await slotPairs(replica)).to.deep.equal(before);
    expect(replica.machine.dueTimes.listSlotsDueBy(1000)).to.deep.equal([home]);
    await replica.apply([finish(1, 'committed'), sweep]);
    expect(await slotPairs(replica)).to.deep.equal([]);
  });

  it('T2: is left out of a flush and of an advance', async () => {
    await replica.write([write(put('a', 'v')), write(put('b', 'v'))]);
    await lock('a');
    const other = slotOf(bytes('b'));
    const both = slotsToSpans([other, home]);
    const commands = [encodeFlushCommand(both, 1000), encodeAdvanceCommand(both, 1000)];
    const [flushed, advanced] = await replica.apply(commands);
    expect(flushed?.emptiedSlots).to.deep.equal(slotsToSpans([other]));
    expect(advanced?.advancedSlots).to.deep.equal(slotsToSpans([other]));
    expect([await read('a'), await read('b'), replica.change('a')]).to.eql(['v@1', undefined, 1]);
  });

  it('T2: is not reported as flushed, even if it has never been written', async () => {
    await lock('a');
    const [flushed] = await replica.apply([encodeFlushCommand(slotsToSpans([home]), 1000)]);
    expect(flushed?.emptiedSlots).to.deep.equal([]);
  });

  it('T2: is not frozen, and exports every change of its finish', async () => {
    const two = new TwoShards([home]);
    const { source, target } = two;
    const changes = [change(store('a', 'new')), change(drop('{a}absent'))];
    await vote(source, prepare(1, [await readPart(source, 'a', ...changes)]));
    await two.begin();
    await two.copyAll();
    await two.say(source, 'freeze');
    expect(two.stateAt(source).ownership).to.equal(SlotOwnership.exporting);
    await source.apply([finish(1, 'committed')]);
    await two.migrate();
    expect(two.stateAt(target)).to.include({ ownership: SlotOwnership.owned, change: 2 });
    expect(await read('a', target)).to.equal('new@1');
  });

  it('T2: ignores each pin step that involves it', async () => {
    await replica.one(write(put('{a}hot', 'v'), session(1, 1)));
    const ends = { pin: pin.slot, hashSlot: home };
    const expectDelayed = async (key: string, command: Uint8Array): Promise<void> => {
      await lock(key);
      const before = await replica.hash();
      await replica.apply([command]);
      expect(await replica.hash()).to.deep.equal(before);
      await replica.apply([finish(1, 'aborted')]);
      const unlocked = await replica.hash();
      await replica.apply([command]);
      expect(await replica.hash()).not.to.deep.equal(unlocked);
    };
    const carryAll = async (): Promise<void> => {
      const state = () => replica.machine.slotState(pin.slot);
      while (state().migration?.copied === false)
        await expectDelayed('a', encodePinCommand(await carryOf(pin, replica, state(), 9), 1000));
    };
    await expectDelayed('a', encodePinCommand({ kind: 'pin', pin: pin.slot, id: 1, ...pin }, 1000));
    await carryAll();
    await sayOfPin(replica, { kind: 'pinned', pin: pin.slot, id: 1 });
    await expectDelayed('{a}hot', encodePinCommand({ kind: 'unpin', ...ends }, 1000));
    await carryAll();
    await expectDelayed('a', encodePinCommand({ kind: 'unpinned', ...ends }, 1000));
    expect(await read('{a}hot')).to.equal('v@1');
  });

  it('T2: stays locked after a restart and in a snapshot, where its round can finish', async () => {
    await vote(replica, prepare(2, [await setPart('b')], 1000));
    await vote(replica, prepare(1, [await setPart('a')], 1001));
    const copies = [await replica.copyTo(new MemoryEngine(), 2), await replica.crash(0)];
    for (const copy of copies) {
      const { locks } = copy.machine;
      expect([...locks.rounds()]).to.deep.equal([...replica.machine.locks.rounds()]);
      expect(await copy.one(write(put('a', 'v')))).to.deep.equal(moving);
      await copy.apply([finish(1, 'committed'), finish(2, 'aborted')]);
      expect([await read('a', copy), await read('b', copy)]).to.deep.equal(['new@1', undefined]);
      expect(locks).to.include({ size: 0, bytes: 0 });
    }
  });

  it('is unlocked by a snapshot that was taken after its finish', async () => {
    await lock('a');
    const { engine, machine } = replica;
    await engine.clear(machine.range);
    await machine.load();
    expect(machine.locks).to.include({ size: 0, bytes: 0 });
    expect(await replica.one(write(put('a', 'v')))).to.include({ applied: true });
  });

  it('D23: looks unlocked, and tells listeners, only once its finish is in the engine', async () => {
    await vote(replica, prepare(1, [await setPart('a')]));
    const { engine, machine } = replica;
    const seen: string[] = [];
    machine.onRoundEvent(({ kind }) => seen.push(`${kind} ${replica.change('a')}`));
    const batch = engine.batch();
    await machine.apply([entryOf(finish(1, 'committed'), 2)], batch);
    expect([machine.locks.has(home), seen]).to.deep.equal([true, []]);
    await engine.write(batch, { sync: false });
    machine.onWritten();
    expect([machine.locks.has(home), seen]).to.deep.equal([false, ['finished 1']]);
  });
});

describe('a finish', () => {
  beforeEach(startReplica);

  it('may share a batch with its prepare, and with duplicates of both', async () => {
    await create(replica, 'a', { type: 'zset', of: birth(1), elements: [['m', '1']] });
    const writes = [putElement(birth(1), 'zset', ['m', '2']), store('{a}unread', 'v')];
    const head = storeExpanded('a', 'zset', { of: birth(1) });
    const prepared = prepare(1, [await readPart(replica, 'a', change(head, ...writes))]);
    const finished = finish(1, 'committed');
    const votes = await vote(replica, prepared, prepared, finished, prepared, finished);
    expect(votes).to.equal('valid changed changed');
    expect([replica.change('a'), replica.machine.locks.size]).to.deep.equal([2, 0]);
    expectCounted(replica, home, await contentOf(replica, home));
  });

  it("T4: unlocks only its own round's slots", async () => {
    const prepares = [
      { round: round(1), parts: [await setPart('a')] },
      { round: round(2), parts: [await setPart('b')] },
      { round: round(2), parts: [await setPart('c')] },
    ];
    const command = encodePrepareCommand(prepares.map(encodePrepare), 1000);
    expect(await vote(replica, command)).to.equal('valid valid changed');
    await replica.apply([finish(3, 'aborted'), finish(2, 'committed')]);
    expect([...replica.machine.locks.rounds()].map((each) => each.round)).to.eql([round(1)]);
    expect([await read('a'), await read('b')]).to.deep.equal([undefined, 'new@1']);
  });

  it('T4: persists a key that has become due since the prepare, and reports no expiry', async () => {
    await replica.write(['a', '{a}2', '{a}3'].map((key) => write(put(key, 'v', { ttlMs: 500 }))));
    const writes = change(expireAt('a', 0), store('{a}2', 'w'), drop('{a}3'));
    await vote(replica, prepare(1, [await readPart(replica, 'a', writes)], 1499));
    await replica.apply([encodeTimeCommand(9000), finish(1, 'committed')]);
    expect(await read('a')).to.equal('v@4');
    expect(listEvents(1)).to.deep.equal(['put a@4 job, put {a}2@4 job, delete {a}3@4 job']);
    await expectExactIndex(replica, home, await contentOf(replica, home));
  });

  it('T4: persists a key that an earlier job of its round gave a TTL that has passed', async () => {
    const changes = [change(store('a', 'v', 999)), change(expireAt('a', 0))];
    const part = await readPart(replica, 'a', ...changes);
    await vote(replica, prepare(1, [part]), finish(1, 'committed'));
    expect(await read('a')).to.equal('v@2');
  });

  it('reports the expiry of a replaced key that was due before the prepare', async () => {
    await replica.one(write(put('a', 'v', { ttlMs: 500 })));
    await replica.apply([encodeTimeCommand(1500)]);
    await vote(replica, prepare(1, [await setPart('a')]), finish(1, 'committed'));
    expect(listEvents(1)).to.deep.equal(['expired a@2 expired, put a@2 job']);
  });

  it('W3: reports the changes of all its slots in one entry, with their causes', async () => {
    const direct = change({ ...store('a', '1'), cause: 'incrby' }, { ...drop('a'), cause: 'del' });
    const transient = change(store('{b}t', ''), drop('{b}t'), store('b', 'v'));
    const parts = [await readPart(replica, 'a', direct), await readPart(replica, 'b', transient)];
    await vote(replica, prepare(1, parts), finish(1, 'aborted'), prepare(2, parts));
    expect(listEvents(0)).to.deep.equal([]);
    await replica.apply([finish(2, 'committed')]);
    expect(listEvents(0)).to.deep.equal(['put a@1 incrby, delete a@1 del, put b@1 job']);
  });

  it('D67: lets WATCH notice a key that it creates and removes', async () => {
    const part = await readPart(replica, 'a', change(store('a', ''), drop('a')));
    await vote(replica, prepare(1, [part]), finish(1, 'committed'));
    expect(replica.machine.removals.findRevision(home, bytes('a'))).to.equal(1);
  });

  it('tells the lease timers of a stored and of a removed lease, whose members become garbage', async () => {
    await grantWithKeys(replica, 'a', ['{a}member']);
    const seen: string[] = [];
    replica.machine.leaseListener = {
      onLeaseChange: ({ key, lease }) => seen.push(`${text(key)} ${lease?.ttlMs}`),
      onSlotsMoved: () => undefined,
      onFlush: () => undefined,
    };
    const { type, isExpanded, bytes: value } = encodeLease(createLease(home, 3, 7000), 3);
    const key = bytes('{a}new');
    const lease: PartMutation = { kind: 'store', key, type, isExpanded, value, expiresAtMs: 0 };
    const part = await readPart(replica, '{a}member', change(lease, drop('a'), drop('{a}member')));
    await vote(replica, prepare(1, [part]), finish(1, 'committed'));
    expect(seen).to.deep.equal(['{a}new 7000', 'a undefined']);
    await replica.apply([encodeExpire(await sweptFrom(replica, home, 99), 1000)]);
    expect(await replica.count('a', KeyKind.element)).to.equal(0);
  });
});

describe('the formats of rounds', () => {
  beforeEach(startReplica);

  it('D16: raise the summary to version 4, which keeps whether the shard has a journal', async () => {
    const readVersion = async ({ engine, prefix }: Replica): Promise<number | undefined> =>
      (await engine.getMany([stateMachineKey(prefix, 'summary')]))[0]?.[0];
    await lock('a');
    const restarted = await Replica.load(replica.engine);
    expect(restarted.machine.hasSlotJournal).to.equal(false);
    await restarted.apply([encodeEnableJournalCommand(1000)]);
    expect(await readVersion(restarted)).to.equal(4);
    expect((await Replica.load(replica.engine)).machine.hasSlotJournal).to.equal(true);
  });

  it('keep parts that no replica could apply out of the log', async () => {
    const part = await setPart('a');
    const sessionResult = { ...resultIn(session(1, 1)), result: bytes('?') };
    const wrong = [
      [],
      [part, part],
      [{ ...part, changes: [change()] }],
      [{ ...part, changes: [{ writeSet: [], sessionResult }] }],
      [{ ...part, changes: [change(store('a', 'v', -1))] }],
    ];
    for (const parts of wrong) expect(() => prepare(1, parts)).to.throw(RangeError);
  });

  it('are decoded as they were encoded, and not if bytes are missing', async () => {
    const mutation = { ...store('a', 'v'), isExpanded: false, cause: 'set', ordinal: 7 } as const;
    const recorded = { writeSet: [mutation], sessionResult: resultIn(session(1, 1)) };
    const sent = { round: round(1), parts: [await readPart(replica, 'a', recorded)] };
    const encoded = encodePrepare(sent);
    expect(decodePrepare(encoded)).to.deep.equal({ ...sent, encoded });
    const command = commit(1, sent.parts);
    for (let length = 0; length < command.length; length++)
      expect(() => decodeCommand(command.subarray(0, length))).to.throw(RangeError);
  });
});
