import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { groupId, replicaId } from '../../../raft/index.js';
import { KeyKind, replicaPrefix, RocksEngine, slotKey } from '../../../storage/index.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { clearOrphanedData } from '../../../src/shard/migration/orphaned-ranges.js';
import { absentSlotState, SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import type { Slot } from '../../../src/slots/slot.js';

describe('the search for orphaned data', () => {
  it('D26: clears exactly the old copies among many slots, in a worker thread of RocksDB', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-orphans-'));
    const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 * MiB });
    try {
      const prefix = replicaPrefix(groupId(1), replicaId(1));
      const slots = Array.from({ length: 700 }, (_, slot) => slot as Slot);
      const buildKey = (slot: number, instance: number): Uint8Array =>
        slotKey(prefix, { slot, instance }, KeyKind.value, Buffer.from('key'));
      const live = slots.map((slot) => buildKey(slot, 2));
      const orphans = [0, 255, 256, 511, 699, 700].map((slot) => buildKey(slot, 1));
      const batch = engine.batch();
      for (const key of [...live, ...orphans]) batch.put(key, Buffer.from('value'));
      await engine.write(batch, { sync: false });
      const ownership = SlotOwnership.owned;
      const state = { ...absentSlotState, ownership, instance: 2, lastEndedMigration: 2 };
      const states = new Map(slots.map((slot) => [slot, state]));
      await clearOrphanedData({ engine, prefix }, states, () => Promise.resolve());
      expect(await engine.getMany(orphans)).to.deep.equal(orphans.map(() => undefined));
      expect(await engine.getMany(live)).to.not.include(undefined);
    } finally {
      await engine.close();
      rmSync(directory, { recursive: true });
    }
  });
});
