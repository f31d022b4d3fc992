import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import {
  encodeFloorCommand,
  encodeMigrationStep,
} from '../../../src/shard/apply/codecs/command-codec.js';
import {
  encodeDecideCommand,
  encodeFinishPieceCommand,
  encodeStageCommand,
} from '../../../src/shard/apply/transactions/commands.js';
import { hashFootprintKey } from '../../../src/shard/apply/transactions/footprint.js';
import type {
  Decision,
  PartChange,
  PartMutation,
} from '../../../src/shard/apply/transactions/part.js';
import type { SlotVersion, StageStep } from '../../../src/shard/apply/transactions/stage.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { cutIntoPieces } from '../../../src/shard/transactions/coordinator/pieces.js';
import { RoundTimes } from '../../../src/shard/transactions/coordinator/round-times.js';
import type { LoadedKey } from '../../../src/shard/transactions/job.js';
import { slotOf } from '../../../src/slots/slot.js';
import { KeyKind, MemoryEngine, type Engine } from '../../../storage/index.js';
import { expectJournalBetween, JournaledShard } from '../export/journaled-shard.js';
import { bytes, put, write } from '../support/command-texts.js';
import { change, commit, drop, expireAt, readPart, round, store, vote } from '../support/parts.js';
import { Replica } from '../support/replica.js';
import { slotPairs } from '../support/slot-content.js';

const slot = slotOf(bytes('k'));
const stage = (number: number, step: StageStep, logTimeMs = 1000): Uint8Array =>
  encodeStageCommand({ round: round(1), number, step }, logTimeMs);
const decide = encodeDecideCommand({ round: round(1), participants: [groupId(9)] }, 1000);
const finish = (decision: Decision = 'committed'): Uint8Array =>
  encodeFinishPieceCommand({ round: round(1), decision }, 9000);

function lock(version: Partial<SlotVersion> = {}): Uint8Array {
  const footprint = [hashFootprintKey(bytes('k'))];
  return stage(0, {
    kind: 'lock',
    slots: [{ slot, change: 1, lastPin: 0, ...version }],
    footprint,
  });
}

/** Cuts a change into pieces of one mutation. `record` is the stored value of every key. */
function cut(whole: PartChange, record?: Uint8Array, needsWholeChanges = false): Uint8Array[] {
  const keys = { find: () => ({ record }) as LoadedKey };
  const parts = [{ slot, change: 1, readSet: [], changes: [whole] }];
  const pieces = cutIntoPieces(parts, { size: { records: 1, bytes: 99 }, keys, needsWholeChanges });
  return Array.from(pieces, (each, n) => stage(n + 1, { kind: 'piece', ...each }));
}

describe('the log entries of a staged round', () => {
  const writes = change(store('{k}1', 'a'), expireAt('k', 0));
  const [first, last] = cut(writes) as [Uint8Array, Uint8Array];
  let replica: Replica;
  beforeEach(async () => {
    replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 500 })));
  });

  it('T11: lock only a slot that is unchanged, and has no new pin', async () => {
    expect(await vote(replica, lock({ change: 0 }), lock({ lastPin: 16_384 }), lock())).to.equal(
      'changed changed valid',
    );
  });

  it('T11: move the time of a lock only forward, and not beyond log time', async () => {
    await replica.apply([lock(), stage(1, { kind: 'time', logTimeMs: 5000 }, 1200)]);
    await replica.apply([stage(2, { kind: 'time', logTimeMs: 0 }, 1300)]);
    expect(replica.machine.locks.get(slot)?.preparedAtMs).to.equal(1200);
  });

  it('T12: count only in order, and allow a decision only after the last', async () => {
    expect(await vote(replica, first, lock(), last)).to.equal('changed valid changed');
    expect(await vote(replica, first, first, decide)).to.equal('valid valid changed');
    expect(await vote(replica, last, decide)).to.equal('valid valid');
    expect(replica.machine.locks.get(slot)?.progress?.storedPieces).to.equal(2);
  });

  it("T3: decide only in the round's term", async () => {
    await replica.apply([lock(), first, last]);
    replica.term = 2;
    expect(await vote(replica, decide)).to.equal('changed');
  });

  it('T14: apply all pieces after the first, also if a snapshot follows every entry', async () => {
    let copy = await replica.copyTo(new MemoryEngine(), 1);
    const locked: boolean[] = [];
    for (const entry of [lock(), first, last, finish(), finish('aborted')]) {
      await Promise.all([replica.apply([entry]), copy.apply([entry])]);
      copy = await copy.copyTo(new MemoryEngine(), 1);
      expect(await copy.hash()).to.deep.equal(await replica.hash());
      locked.push(copy.machine.locks.coversKey(slot, bytes('k')));
    }
    expect(locked).to.deep.equal([true, true, true, true, false]);
    // The TTL of `k` has ended since the lock, which does not stop its PERSIST.
    expect([(await copy.get('{k}1'))?.revision, (await copy.get('k'))?.revision]).to.deep.equal([
      2, 3,
    ]);
  });

  for (const decision of ['committed', 'aborted'] as const)
    it(`D907: raise their slot to a floor only when the round has ended as ${decision}`, async () => {
      await replica.apply([lock(), first, last, encodeFloorCommand(5000, 0)]);
      expect(replica.change('k')).to.equal(1);
      await replica.apply([finish(decision), finish(decision)]);
      expect(replica.change('k')).to.equal(5000);
    });

  it('leave no record after an abort, or if a piece is missing', async () => {
    const { pairs } = await replica.hash();
    await replica.apply([lock(), first, last, finish('aborted'), lock(), first, finish()]);
    expect([(await replica.hash()).pairs, replica.machine.locks.size]).to.deep.equal([pairs, 0]);
  });

  it('keep the elements of a collection whose old and new key are in different pieces', async () => {
    const hash = (key: string): PartMutation => ({
      kind: 'store',
      key: bytes(key),
      type: 'hash',
      isExpanded: true,
      value: Buffer.alloc(32, 7),
      expiresAtMs: 0,
    });
    replica = Replica.fresh();
    await replica.apply([commit(2, [await readPart(replica, 'k', change(hash('k')))])]);
    const [record] = await replica.engine.getMany([replica.machine.valueKey(slot, bytes('k'))]);
    await replica.apply([
      lock(),
      ...cut(change(drop('k'), hash('{k}new')), record),
      finish(),
      finish(),
    ]);
    expect([replica.change('k'), await replica.count('k', KeyKind.garbage)]).to.deep.equal([3, 0]);
  });

  it('never divide a change of gRPC, or the creation and removal of one key', () => {
    expect(cut(writes, undefined, true)).to.have.length(1);
    expect(cut(change(store('k', ''), drop('k'), drop('{k}1')))).to.have.length(2);
  });
});

describe('the bulk pieces of a staged round', () => {
  const types = ['zset', 'hash', 'expiringField', 'list'] as const;
  const elements = [...types, ...types].map((type, n): PartMutation => ({
    kind: 'put',
    key: Buffer.alloc(16 + n, n),
    type,
    content: Buffer.alloc(8, 30 * n),
    isNew: true,
  }));

  function cutElements(records: number, hasBulkPieces: boolean, bytes = 999): Uint8Array[] {
    // Only elements that are known to be new travel in bulk.
    const puts = elements.map((each) => ({ ...each, isNew: hasBulkPieces }));
    const parts = [{ slot, change: 1, readSet: [], changes: [change(store('k', 'new'), ...puts)] }];
    const options = {
      size: { records, bytes },
      keys: { find: () => undefined },
      needsWholeChanges: false,
    };
    return Array.from(cutIntoPieces(parts, options), (each, n) =>
      stage(n + 1, { kind: 'piece', ...each }),
    );
  }

  /** Stores the pieces for a slot that is being exported, and applies them to a snapshot's copy. */
  async function applyPieces(
    pieces: readonly Uint8Array[],
  ): Promise<{ replica: Replica; lookups: number }> {
    const source = Replica.fresh();
    await source.one(write(put('k', 'v')));
    await source.apply([
      encodeMigrationStep(
        {
          kind: 'exportBegin',
          id: 1,
          peer: 2,
          slots: [
            {
              slot,
              epoch: source.machine.slotState(slot).epoch,
              change: 0,
              keys: 0,
              checksum: 0,
              logTimeMs: 0,
            },
          ],
        },
        1000,
      ),
    ]);
    expect(source.machine.slotState(slot).ownership).to.equal(SlotOwnership.exporting);
    await source.apply([lock(), ...pieces]);
    const engine: Engine = new MemoryEngine();
    const replica = await source.copyTo(engine, 1);
    const read = engine.getManyWithinBytes.bind(engine);
    let lookups = 0;
    engine.getManyWithinBytes = (keys, ...rest) => {
      lookups += keys.length;
      return read(keys, ...rest);
    };
    await replica.apply(pieces.map(() => finish()));
    return { replica, lookups };
  }

  it('store the same records, indexes and totals as other pieces, without a lookup for each element', async () => {
    const plain = await applyPieces(cutElements(4, false));
    const bulk = await applyPieces(cutElements(1, true));
    expect(await bulk.replica.count('k', KeyKind.element)).to.equal(elements.length);
    expect(await slotPairs(bulk.replica)).to.deep.equal(await slotPairs(plain.replica));
    expect(bulk.replica.machine.slotState(slot)).to.deep.equal(
      plain.replica.machine.slotState(slot),
    );
    expect(plain.lookups - bulk.lookups).to.equal(elements.length);
  });

  it('D680: add their elements to the key journal', async () => {
    const shard = new JournaledShard();
    await shard.put(['k']);
    const earlier = await shard.openSnapshot();
    const pieces = cutElements(1, true);
    await shard.replica.apply([lock(), ...pieces, ...pieces.map(() => finish())]);
    expect(await shard.replica.count('k', KeyKind.element)).to.equal(elements.length);
    await expectJournalBetween(earlier, await shard.openSnapshot());
  });

  it('keep the limit on bytes', () => {
    expect(cutElements(1, true, 10)).to.have.length(elements.length + 1);
  });

  it('T2: are refused for a slot that their round has not locked', async () => {
    const otherLock = lock({ slot: slotOf(bytes('other')), change: 0 });
    expect(await vote(Replica.fresh(), otherLock, ...cutElements(1, true).slice(0, 1))).to.equal(
      'valid changed',
    );
  });

  it('are not proposed if they are empty or malformed', () => {
    for (const packed of [Buffer.alloc(0), Buffer.alloc(3), Buffer.alloc(9)]) {
      const piece = { parts: [], keptCollections: [], newElements: { slot, packed } };
      expect(() => stage(1, { kind: 'piece', piece, isLast: false })).to.throw(RangeError);
    }
  });
});

describe('the times of a round', () => {
  it('T17: report how long a shard needs to agree that an expiry has passed', () => {
    const [times, ahead, behind] = [new RoundTimes(), groupId(1), groupId(2)];
    times.fix(ahead, { wallMs: 1050, logMs: 1050 });
    times.fix(behind, { wallMs: 1000, logMs: 1000 });
    const waits = [900, 1030, 2000].map(
      (ms) => times.noteExpiry(ahead, ms) + times.noteExpiry(behind, ms),
    );
    expect(waits).to.deep.equal([0, 30, 0]);
  });
});
