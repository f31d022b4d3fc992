import { deepStrictEqual } from 'node:assert';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { KiB, MiB, noBytes } from '../../../src/runtime/bytes.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { encodeWrites } from '../../../src/shard/apply/codecs/command-codec.js';
import { readJournalPage } from '../../../src/shard/export/journal-reader.js';
import { encodeRecordKey, getStoreRange } from '../../../src/shard/history/stored/history-codec.js';
import { slotOf } from '../../../src/slots/slot.js';
import { RocksEngine } from '../../../storage/index.js';
import { replicaMarkerKey } from '../../../storage/keys.js';
import { itWithAllCases } from '../../support/cases.js';
import { readAllPairs } from '../../support/engine-pairs.js';
import { bytes, put, remove, write } from '../support/command-texts.js';
import { numberKeys } from '../support/leases.js';
import { Replica } from '../support/replica.js';
import { TwoShards } from '../support/two-shards.js';
import { expectJournalBetween, JournaledShard, readPages } from './journaled-shard.js';

describe('the key journal', () => {
  let shard: JournaledShard;
  beforeEach(async () => {
    shard = new JournaledShard();
    for (const key of ['a', 'b', 'c']) await shard.put([key]);
  });

  const readFloor = async (): Promise<number> =>
    (await shard.openSnapshot()).journal.position.floor;

  async function countEngineKeys(): Promise<number> {
    const { engine, prefix } = shard.replica;
    return (await readAllPairs(engine, getStoreRange(replicaMarkerKey(prefix, 'j')))).length;
  }

  /** Checks that the journal reports a gap before a log index, and that it records further writes. */
  async function expectGapBefore(index: number): Promise<void> {
    const snapshot = await shard.openSnapshot();
    expect((await readPages(snapshot, index - 1)).at(-1)?.gap).to.equal(true);
    await shard.put(['later']);
    expect(await readFloor()).to.equal(index);
    await expectJournalBetween(snapshot, await shard.openSnapshot());
  }

  async function damageKey(key: Uint8Array, damage: string): Promise<void> {
    const batch = shard.replica.engine.batch();
    if (damage === 'missing') batch.delete(key);
    else batch.put(key, bytes('garbled'));
    await shard.replica.engine.write(batch, { sync: true });
  }

  for (const damage of ['missing', 'garbled']) {
    for (const index of [1, 2, 3])
      it(`D681: reports a gap if record ${index} of 3 is ${damage}`, async () => {
        const { chainKey } = (await shard.openSnapshot()).journal;
        await damageKey(encodeRecordKey(chainKey, index), damage);
        await expectGapBefore(index);
        expect(shard.logged.join()).to.contain('check the disk');
      });

    it(`D681: begins again if its list of replaced slots is ${damage}`, async () => {
      await damageKey(replicaMarkerKey(shard.replica.prefix, 'jx'), damage);
      await shard.restart();
      await expectGapBefore(3);
    });
  }

  it('D681: reports a gap for entries that it has not seen, as after a snapshot install', async () => {
    await (await Replica.load(shard.replica.engine)).one(write(put('unseen', 'v')));
    shard.replica = await Replica.load(shard.replica.engine, 1, shard.makeMachine);
    await expectGapBefore(4);
  });

  it('D681: begins again after a forced recovery', async () => {
    shard.generation++;
    await shard.restart();
    await expectGapBefore(3);
  });

  it('D681: begins again when a damaged replica is rebuilt at the same log index', async () => {
    const { machine, engine } = shard.replica;
    for (const range of machine.dropDerivedData(engine.batch(), true)) await engine.clear(range);
    await machine.load();
    await expectGapBefore(3);
  });

  it('D681: is deleted when it is switched off, and omits the batch during which it is switched on', async () => {
    shard.setPolicy({ isWanted: false });
    await shard.pass(1000);
    const { machine } = shard.replica;
    const finishBatch = machine.finishBatch.bind(machine);
    machine.finishBatch = (batch, index) => {
      shard.setPolicy({});
      finishBatch(batch, index);
    };
    await shard.put(['d']);
    expect(await countEngineKeys()).to.equal(0);
    await expectGapBefore(4);
  });

  it('is deleted while the disk is low, and begins again when there is room', async () => {
    shard.disk.freeBytes = 150 * MiB;
    await shard.pass(1000);
    await shard.put(['d']);
    expect(await countEngineKeys()).to.equal(0);
    expect((await shard.openSnapshot()).journal.position.recording).to.equal(false);
    shard.disk.freeBytes = 300 * MiB;
    await shard.pass(1000);
    await expectGapBefore(4);
  });

  it('goes on after a restart while the node does not know the schedule yet', async () => {
    const earlier = await shard.openSnapshot();
    shard.policy = undefined;
    await shard.restart();
    await shard.pass(1000);
    await shard.put(['d']);
    await expectJournalBetween(earlier, await shard.openSnapshot());
  });

  it('writes nothing and sets no timer while restore points are off', async () => {
    shard = new JournaledShard();
    shard.setPolicy({ isWanted: false });
    await shard.put(['a']);
    expect([await countEngineKeys(), shard.clock.timersSet]).to.deep.equal([0, 0]);
  });

  it('keeps the scans of a small shard off the event loop, but only while restore points are on', async () => {
    const { engine } = shard.replica;
    const openScan = engine.openScan.bind(engine);
    const usesThread: unknown[] = [];
    engine.openScan = (range, options) => {
      usesThread.push(options?.usesThread);
      return openScan(range, options);
    };
    await shard.openSnapshot();
    shard.setPolicy({ isWanted: false });
    await shard.pass(1000);
    await shard.openSnapshot();
    expect(usesThread).to.deep.equal([true, false]);
  });

  it('keeps all changes since the newest point through an outage, and few before it', async () => {
    for (let round = 0; round < 200; round++) {
      shard.setPolicy({ newestPointMs: shard.clock.wallMs() });
      await shard.put(['a']);
      await shard.pass(10_000);
    }
    expect(await countEngineKeys()).to.be.within(30, 40);
    await shard.pass(86_400_000);
    expect(await countEngineKeys()).to.be.within(30, 40);
  });

  it('D681: deletes its oldest records at the size limit, but not from an open snapshot', async () => {
    const earlier = await shard.openSnapshot();
    for (const key of ['d', 'e']) await shard.put([key]);
    const later = await shard.openSnapshot();
    shard.setPolicy({ bytesMax: 100 });
    await shard.pass(1000);
    await expectJournalBetween(earlier, later);
    await expectGapBefore(4);
  });

  it('D680: has no entries for an imported slot, and reports it as replaced', async () => {
    const slot = slotOf(bytes('a'));
    const shards = new TwoShards([slot]);
    const { target } = shards;
    target.machine.keyJournal = shard.makeMachine(target.engine, target.prefix).keyJournal;
    shard.replica = target;
    await shards.source.one(write(put('a', 'v')));
    await shards.migrate();
    const snapshot = await shard.openSnapshot();
    expect([...snapshot.journal.replacedIndexes]).to.deep.equal([[slot, target.index]]);
    expect(target.machine.keyJournal?.bytes).to.equal(0);
    expect((await readPages(snapshot, 0))[0]?.gap).to.equal(true);
  });

  it('D777: remembers the log times around the first command of each term, also after a restart', async () => {
    shard.replica.term = 3;
    await shard.replica.apply([2000, 3000].map((ms) => encodeWrites([write(put('a', 'v'))], ms)));
    await shard.restart();
    shard.replica.term = 3;
    await shard.put(['d']);
    expect((await shard.openSnapshot()).journal.position.termStarts).to.deep.equal([
      { term: 1, index: 1, beforeMs: 0, afterMs: 1000 },
      { term: 3, index: 4, beforeMs: 1000, afterMs: 2000 },
    ]);
  });

  it('continues a journal of release 0.5.0, which has no term starts', async () => {
    const earlier = await shard.openSnapshot();
    await damageKey(replicaMarkerKey(shard.replica.prefix, 'jt'), 'missing');
    await shard.restart();
    await shard.put(['d']);
    await expectJournalBetween(earlier, await shard.openSnapshot());
  });

  it('rejects a cursor that it has not issued, and reports a gap for an index in the future', async () => {
    const snapshot = await shard.openSnapshot();
    for (const cursor of [Buffer.alloc(3), Buffer.alloc(12), Buffer.alloc(12, 0xff)])
      expect(
        await readJournalPage(snapshot, { slots: [], afterIndex: 1, cursor }).catch(String),
      ).to.match(/KV_INVALID.*cursor/);
    expect((await readPages(snapshot, 4))[0]?.gap).to.equal(true);
  });
});

describe('the key journal on RocksDB', function () {
  this.timeout(120_000);

  itWithAllCases(
    'D682: returns the records of the snapshot despite later writes, in bounded pages that can be read again',
    async () => {
      const directory = mkdtempSync(join(tmpdir(), 'quorate-key-journal-'));
      const engine = await RocksEngine.open({ directory, memoryBytesMax: 32 * MiB });
      try {
        const shard = new JournaledShard(engine);
        const [small, large] = [numberKeys('{a}', 9000), numberKeys('{b}', 20)];
        const removeKeys = (keys: readonly string[]): Promise<unknown> =>
          shard.replica.write(keys.map((key) => write(remove(key))));
        await shard.put(small.slice(0, 100), 'old');
        const earlier = await shard.openSnapshot();
        await shard.put(small.slice(50));
        await shard.put(large, 'x'.repeat(100 * KiB));
        await removeKeys(small.slice(0, 20));
        // These long keys fill the first run, so that the second one overrides some of its entries.
        await shard.put(numberKeys('{c}'.padEnd(1000, 'k'), 4200));
        await shard.put(small.slice(10, 60), 'second run');
        await removeKeys(small.slice(60, 70));
        const later = await shard.openSnapshot();
        await shard.put(small.slice(0, 200), 'too late');
        await removeKeys(small.slice(200, 300));
        await engine.write(engine.batch(), { sync: true });

        const pages = await expectJournalBetween(earlier, later);
        expect(pages.filter(({ continuesRun }) => !continuesRun)).to.have.length(2);
        const request = { slots: [...later.states.keys()], afterIndex: 1 };
        for (const [n, { parts }] of [...pages.entries()].reverse()) {
          expect(sumBy(parts, ({ records }) => records.length)).to.be.below(MiB + 101 * KiB);
          const again = await readJournalPage(later, {
            ...request,
            cursor: pages[n - 1]?.next ?? noBytes,
          });
          deepStrictEqual(again, pages[n]);
        }
      } finally {
        await engine.close();
        rmSync(directory, { recursive: true });
      }
    },
  );
});
