import { expect } from 'chai';
import fc from 'fast-check';
import { MemoryEngine } from '../../../storage/index.js';
import { MiB } from '../../../src/runtime/bytes.js';
import {
  encodeCommitsCommand,
  encodeExpire,
  encodeFlushCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import {
  encodeCommit,
  type Mutation,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { HistoryRing } from '../../../src/shard/history/history-ring.js';
import {
  isKeyChange,
  type EntryEvents,
  type KeyChange,
  type ShardEvent,
} from '../../../src/shard/history/shard-event.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { cases } from '../../support/cases.js';
import {
  bytes,
  ifAbsent,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../support/command-texts.js';
import { pinAt, sayOfPin, unpinAt, carryOf } from '../support/pinning.js';
import { encode, Player, type Played } from '../support/player.js';
import { keys, steps } from '../support/random-commands.js';
import { entryOf, Replica, WholeShard } from '../support/replica.js';
import { TwoShards } from '../support/two-shards.js';

const home = slotOf(bytes('{a}'));
const pin = { slot: 16_384 as Slot, key: bytes('{a}hot'), isPrefix: true };

function createReplica(ringBytes = MiB): Replica {
  const ring = new HistoryRing(ringBytes);
  return Replica.fresh(undefined, 1, (...at) => new WholeShard(...at, undefined, ring));
}

function readEntries({ machine }: Replica, after = 0): readonly EntryEvents[] {
  const page = machine.history.read(after, Infinity);
  if (page.kind === 'gap') throw new Error(`a gap after index ${after}`);
  return page.entries;
}

function readEvents(replica: Replica, after = 0): readonly ShardEvent[] {
  return readEntries(replica, after).flatMap(({ events }) => events);
}

function describeEvent(event: ShardEvent): string {
  if (!isKeyChange(event)) return event.kind;
  const { kind, key, value, revision, cause, isNew } = event;
  const content = kind === 'put' ? `=${text(value)}` : '';
  return `${kind} ${text(key)}${content} @${revision} ${cause}${isNew ? ' new' : ''}`;
}

const describeEvents = (replica: Replica, after = 0): string[] =>
  readEvents(replica, after).map(describeEvent);

async function commit(
  replica: Replica,
  writeSet: readonly Mutation[],
  logTimeMs = 1000,
): Promise<void> {
  const key = writeSet[0]?.key ?? bytes('');
  const stored = await replica.get(text(key));
  const isLive =
    stored !== undefined && (stored.expiresAtMs === 0 || stored.expiresAtMs > logTimeMs);
  const readSet = [{ key, revision: isLive ? stored.revision : 0 }];
  await replica.apply([encodeCommitsCommand([encodeCommit({ readSet, writeSet })], logTimeMs)]);
}

describe('the events of a shard', () => {
  it('W1: come once from each write that changes a key, and name its cause', async () => {
    const replica = createReplica();
    const retried = write(increment('{a}n', 2), session(1, 1));
    await replica.write([write(put('{a}k', '1')), write(put('{a}k', '2')), retried, retried]);
    await replica.write([write(put('{a}k', '3', { condition: ifAbsent })), write(remove('{a}x'))]);
    await replica.one(write(transaction([], [remove('{a}k'), put('{a}k', '4')])));
    expect(
      readEntries(replica).map(({ index, events }) => [index, ...events.map(describeEvent)]),
    ).to.deep.equal([
      [1, 'put {a}k=1 @1 set new', 'put {a}k=2 @2 set', 'put {a}n=2 @3 incrby new'],
      [3, 'delete {a}k @4 del', 'put {a}k=4 @4 set new'],
    ]);
  });

  it('W1: are invisible until their batch is in the engine', async () => {
    const replica = createReplica();
    const { machine, engine } = replica;
    let wakeUps = 0;
    machine.history.listen(() => wakeUps++);
    await machine.apply([entryOf(encodeWrites([write(put('k', 'v'))], 1000), 1)], engine.batch());
    expect([wakeUps, machine.history.lastIndex, describeEvents(replica)]).to.deep.equal([0, 0, []]);
    machine.onWritten(2);
    expect([wakeUps, machine.history.lastIndex, describeEvents(replica)]).to.deep.equal([
      1,
      2,
      ['put k=v @1 set new'],
    ]);
  });

  it('W1: report an expiry once, whether the sweep, a write or a job finds it', async () => {
    const replica = createReplica();
    await replica.write(['{a}1', '{a}2', '{a}3'].map((key) => write(put(key, 'v', { ttlMs: 10 }))));
    const due = await replica.due('{a}');
    await replica.write([write(remove('{a}1')), write(put('{a}2', 'w'))], 2000);
    await commit(replica, [{ kind: 'remove', key: bytes('{a}3') }], 2000);
    await replica.apply([encodeExpire(due, 2000), encodeExpire(due, 2000)]);
    expect(describeEvents(replica, 1)).to.deep.equal([
      'expired {a}2 @4 expired',
      'put {a}2=w @4 set new',
      'expired {a}3 @5 expired',
      'expired {a}1 @6 expired',
    ]);
  });

  it('have the net change of a job, and the type of a collection without its elements', async () => {
    const replica = createReplica();
    const key = bytes('{a}h');
    const store = {
      kind: 'store',
      key,
      type: 'hash',
      value: bytes('packed'),
      expiresAtMs: 0,
    } as const;
    await commit(replica, [
      { ...store, type: undefined },
      { kind: 'remove', key },
    ]);
    await commit(replica, [store]);
    await commit(replica, [{ kind: 'expiry', key, expiresAtMs: 9000 }]);
    await commit(replica, [{ kind: 'remove', key }]);
    expect(describeEvents(replica)).to.deep.equal([
      'put {a}h= @2 job new',
      'put {a}h= @3 job',
      'delete {a}h @4 job',
    ]);
    const changes = readEvents(replica).filter(isKeyChange);
    expect(changes.map(({ type, expiresAtMs }) => [type, expiresAtMs])).to.deep.equal([
      ['hash', 0],
      ['hash', 9000],
      ['hash', 0],
    ]);
  });

  it('W1: mark a migration on both shards, and do not repeat the imported keys', async () => {
    const two = new TwoShards([home], undefined, undefined, new HistoryRing(MiB));
    await two.source.one(write(put('{a}k', 'v')));
    await two.migrate();
    await two.activate();
    const { epoch } = two.stateAt(two.target);
    const mark = { slot: home, hashSlot: home, pin: undefined, epoch };
    expect(readEvents(two.source, 1)).to.deep.equal([{ ...mark, kind: 'handover', shard: 2 }]);
    expect(readEvents(two.target)).to.deep.equal([{ ...mark, kind: 'activate', shard: 1 }]);
    const { history } = two.target.machine;
    expect(history.findActivation(home, epoch)).to.equal(readEntries(two.target)[0]?.index);
    expect(history.findActivation(home, epoch + 1)).to.equal(undefined);
  });

  it('W1: mark a pin, and do not repeat the keys that it carries', async () => {
    const replica = createReplica();
    await replica.one(write(put('{a}hot1', 'v')));
    await pinAt(replica, pin, 1);
    await replica.one(write(put('{a}hot1', 'w')));
    await unpinAt(replica, pin);
    const [first, change, last, ...others] = readEvents(replica, 1);
    expect([first, last, others]).to.deep.equal([
      { kind: 'pin', hashSlot: home, pin },
      { kind: 'unpin', hashSlot: home, pin },
      [],
    ]);
    expect(change).to.include({ kind: 'put', slot: pin.slot, isNew: false });
  });

  it('W1: keep the revision order of a key that expires on its way into a pin', async () => {
    const replica = createReplica();
    await replica.one(write(put('{a}hot1', 'v', { ttlMs: 10 })));
    await sayOfPin(replica, { kind: 'pin', pin: pin.slot, id: 1, key: pin.key, isPrefix: true });
    await replica.write(Array.from({ length: 10 }, () => write(put('{a}cold', 'v'))));
    await replica.apply([encodeExpire(await replica.due('{a}'), 2000)]);
    await sayOfPin(replica, await carryOf(pin, replica, replica.machine.slotState(pin.slot), 10));
    await sayOfPin(replica, { kind: 'pinned', pin: pin.slot, id: 1 });
    await replica.one(write(put('{a}hot1', 'w')));
    expect(describeEvents(replica).filter((line) => line.includes('hot1'))).to.deep.equal([
      'put {a}hot1=v @1 set new',
      'expired {a}hot1 @2 expired',
      'put {a}hot1=w @3 set new',
    ]);
  });

  it('W2: mark the hash slots in which a flush deletes keys, also those of pins', async () => {
    const replica = createReplica();
    await replica.one(write(put('{a}hot1', 'v')));
    await pinAt(replica, pin, 1);
    const { index } = replica;
    const flush = encodeFlushCommand([{ first: 0, last: 16_383 }], 1000);
    await replica.apply([flush, flush]);
    expect(readEvents(replica, index)).to.deep.equal([
      { kind: 'flush', database: 0, hashSlots: [{ first: home, last: home }] },
    ]);
  });

  it('W2: begin after the state that a restart or a snapshot has loaded', async () => {
    const replica = createReplica();
    await replica.one(write(put('k', 'v')));
    await replica.machine.load();
    await replica.one(write(put('k', 'w')));
    expect(replica.machine.history.read(0, Infinity)).to.deep.equal({ kind: 'gap' });
    expect(describeEvents(replica, 1)).to.deep.equal(['put k=w @2 set']);
    const empty = await Replica.load(new MemoryEngine());
    expect(empty.machine.history.floor).to.equal(0);
  });

  it('reach an observer even without a history', async () => {
    const replica = createReplica(0);
    const seen: ShardEvent[] = [];
    const stop = replica.machine.history.observe((entries) => {
      seen.push(...entries.flatMap(({ events }) => events));
    });
    for (const value of ['1', '2']) await replica.one(write(put('k', value)));
    stop();
    await replica.one(write(put('k', '3')));
    expect(seen.map(describeEvent)).to.deep.equal(['put k=1 @1 set new', 'put k=2 @2 set']);
    expect(replica.machine.history.read(2, Infinity)).to.deep.equal({ kind: 'gap' });
  });

  it('W1: replay to the stored keys, and do not depend on how entries are batched', async () => {
    const property = fc.asyncProperty(
      steps(40),
      fc.integer({ min: 2, max: 6 }),
      async (run, length) => {
        const [leader, follower] = [createReplica(), createReplica()];
        const player = new Player(leader);
        for (let at = 0; at < run.length; at += length) {
          const batch: Played[] = [];
          for (const step of run.slice(at, at + length)) batch.push(await player.play(step));
          await leader.apply(batch.map(encode));
        }
        for (const command of leader.applied) await follower.apply([command]);
        expect(readEntries(follower)).to.deep.equal(readEntries(leader));
        for (const key of keys) await expectReplayedKey(leader, key);
      },
    );
    await fc.assert(property, { numRuns: cases(100) });
  });
});

async function expectReplayedKey(replica: Replica, key: string): Promise<void> {
  let last: KeyChange | undefined;
  for (const change of readEvents(replica).filter(isKeyChange)) {
    if (text(change.key) !== key) continue;
    expect(change.revision).to.be.at.least(last?.revision ?? 1);
    expect(change.isNew, describeEvent(change)).to.equal(last?.kind !== 'put');
    last = change;
  }
  const engineKey = replica.machine.valueKey(slotOf(bytes(key)), bytes(key));
  const [stored] = await replica.engine.getMany([engineKey]);
  expect(last?.kind === 'put', `${key} exists`).to.equal(stored !== undefined);
  if (stored === undefined || last === undefined) return;
  const { type, revision, expiresAtMs, bytes: value } = decodeValue(stored);
  expect(last).to.include({ type, revision, expiresAtMs });
  expect(text(last.value)).to.equal(type === undefined ? text(value) : '');
}
