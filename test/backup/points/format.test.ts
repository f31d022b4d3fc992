import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import {
  decodePoint,
  encodePoint,
  hashBytes,
  headerBytesMax,
  pointPath,
  UnreadablePoint,
} from '../../../src/backup/format/point-file.js';
import { RunWriter, type SlotRecords } from '../../../src/backup/points/sorted-runs.js';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import { UsageError } from '../../../src/runtime/command-errors.js';
import { slotCount } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { createStringRecord, encodeRecords } from '../support/fake-cut.js';
import { MemoryStore } from '../support/memory-store.js';
import { PointModel } from './point-model.js';

function createPart(slot: number, ...keys: string[]): SlotRecords {
  return { slot, records: encodeRecords(keys.map((key) => createStringRecord(key, 'v'))) };
}

describe('the files of restore points', () => {
  let store: MemoryStore;
  let model: PointModel;
  beforeEach(async () => {
    store = new MemoryStore();
    model = new PointModel(store);
    await model.put('a', '1').put('b', '1').point();
  });

  it('D690: detects a change of any byte of a point or of its pack, and any truncation', async () => {
    const point = await model.pin('a').delete('b').point();
    const readAll = async (): Promise<void> => {
      for (const pack of (await model.log.read(2)).packs) await model.log.readPack(2, pack);
    };
    expect(await model.log.read(2)).to.deep.equal(point);
    store.files.delete(pointPath(1));
    expect(store.files.size).to.equal(2);
    for (const [path, bytes] of store.files) {
      for (const [at, byte] of bytes.entries())
        for (const damaged of [bytes.with(at, byte ^ (1 << (at % 8))), bytes.subarray(0, at)]) {
          store.files.set(path, Buffer.from(damaged));
          await rejects(readAll(), UnreadablePoint);
        }
      store.files.set(path, bytes);
    }
  });

  it('D691: detects a point that a second writer has overwritten', async () => {
    const point = await model.point();
    await model.point();
    const rival = { ...point, takenMs: 1 };
    expect(await model.log.append(rival)).to.equal(undefined);
    expect((await model.log.readState(3)).slots.size).to.equal(2);
    store.files.set(pointPath(2), encodePoint(rival).bytes);
    await rejects(model.log.readState(3), /does not continue point 2/);
  });

  it('rejects a point under another number, and asks for a newer version for a newer format', async () => {
    store.copy(pointPath(1), pointPath(2));
    await rejects(model.log.read(2), UnreadablePoint);
    const header = '{"format":2}';
    const file = Buffer.from(`{"hash":"${hashBytes(header)}","header":${header}}\n`);
    expect(() => decodePoint(file, 1)).to.throw(UsageError, /format 2.*newer/);
  });

  it('lists only the changed slots, and a hash slot together with its pins', async () => {
    expect((await model.point()).slots).to.deep.equal([]);
    await model.pin('a').point();
    const { slots } = await model.put('a', '2').point();
    expect(slots.map(({ slot }) => slot)).to.deep.equal([15_495, slotCount]);
    expect((await model.unpin('a').point()).removedSlots).to.deep.equal([slotCount]);
  });

  it('refuses to write records that are unsorted or repeated', async () => {
    for (const parts of [
      [createPart(1, 'b', 'a')],
      [createPart(1, 'a'), createPart(1, 'a')],
      [createPart(2, 'a'), createPart(1, 'b')],
    ])
      await rejects(new RunWriter(store, 2).writeRun(parts), /out of order/);
  });

  itWithAllCases(
    'stores a change of every slot compactly, and lists the point without its slot states',
    async () => {
      const slots = Array.from({ length: slotCount }, (_, slot) => {
        const shardSum = Number.parseInt(hashBytes(String(slot)).slice(0, 12), 16);
        return {
          slot,
          shard: 1,
          epoch: 1,
          change: 1e9 + (shardSum % 997),
          keys: 6000 + (shardSum % 99),
          shardSum,
        };
      });
      await model.point({ slots });
      expect(store.files.get(pointPath(2))?.length).to.be.below(12 * slotCount);
      const writer = new RunWriter(store, 3);
      await writer.writeRun(slots.map(({ slot }) => createPart(slot, `key${slot}`)));
      expect((await writer.finish()).runs.flat().length).to.be.below(6);
      const read = store.read.bind(store);
      store.read = (path, part) => {
        expect(part?.length).to.be.at.most(headerBytesMax);
        return read(path, part);
      };
      expect(await surveyPoints(model.repository)).to.have.length(2);
    },
  );
});
