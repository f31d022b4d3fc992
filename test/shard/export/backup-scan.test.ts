import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import {
  decodeChangeList,
  RecordCounter,
  RecordCursor,
} from '../../../src/shard/export/backup-records.js';
import {
  readBackupParts,
  splitBackupParts,
  type BackupPart,
} from '../../../src/shard/export/backup-scan.js';
import { slotOf } from '../../../src/slots/slot.js';
import { RocksEngine } from '../../../storage/index.js';
import { bytes, put, write } from '../support/command-texts.js';
import { Replica } from '../support/replica.js';

describe('the job that reads a shard for a backup', function () {
  this.timeout(30_000);

  it('D759: returns each record once from a worker thread, splits only a slot above 1 MiB, and checks each slot', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-scan-'));
    const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 * MiB });
    try {
      const replica = Replica.fresh(engine);
      const { machine, prefix } = replica;
      for (let n = 0; n < 25; n++) await replica.one(write(put(`{b}${n}`, 'x'.repeat(100 * KiB))));
      await replica.one(write(put('a', 'small')));
      await replica.one(write(put('c', 'small')));
      const [a, b, c, empty] = [
        slotOf(bytes('a')),
        slotOf(bytes('b')),
        slotOf(bytes('c')),
        slotOf(bytes('d')),
      ];
      let scan = await engine.openScan(machine.range);
      const damagedSlots: number[] = [];
      const readAll = async (since?: number[]): Promise<BackupPart[]> => {
        const found: BackupPart[] = [];
        let instances = [a, empty, b, c].map((slot) => ({ slot, ...machine.slotState(slot) }));
        for (let after: Uint8Array = bytes(''); instances.length > 0;) {
          const request = { prefix, instances, after, since };
          // A client repeats a read whose reply was lost.
          await scan.run(readBackupParts, request);
          const packed = await scan.run(readBackupParts, request);
          const parts = splitBackupParts(packed);
          damagedSlots.push(...packed.damagedSlots);
          found.push(...parts);
          instances = instances.slice(parts.filter(({ end }) => end).length);
          after = parts.find(({ end }) => !end)?.next ?? bytes('');
        }
        return found;
      };

      const parts = await readAll();
      expect(parts.map(({ slot }) => slot)).to.deep.equal([a, empty, b, b, b, c]);
      expect(parts.map(({ end }) => end)).to.deep.equal([true, true, false, false, true, true]);
      for (const slot of [a, b, c, empty]) {
        const totals = new RecordCounter();
        for (const { records } of parts.filter((part) => part.slot === slot))
          for (const record = new RecordCursor(records); record.advance();) totals.add(record);
        const { keys, checksum } = machine.slotState(slot);
        expect([totals.keys, totals.sum]).to.deep.equal([keys, checksum]);
      }
      const lists = (await readAll([0, 0, 0, 0])).map(({ records }) => decodeChangeList(records));
      expect(lists.map(({ isWholeSlot }) => isWholeSlot)).to.deep.equal([
        true,
        true,
        false,
        false,
        false,
        true,
      ]);
      expect(lists.map(({ totals }) => totals.keys)).to.deep.equal([1, 0, 11, 11, 3, 1]);
      expect(engine.statistics()['bulk-worker-threads']).to.equal(1);
      expect(damagedSlots).to.deep.equal([]);

      await scan.close();
      const batch = engine.batch();
      batch.delete(machine.valueKey(b, bytes('{b}0')));
      batch.delete(machine.valueKey(c, bytes('c')));
      await engine.write(batch, { sync: false });
      scan = await engine.openScan(machine.range);
      await readAll();
      expect(damagedSlots).to.deep.equal([b, c]);
    } finally {
      await engine.close();
      rmSync(directory, { recursive: true, force: true });
    }
  });
});
