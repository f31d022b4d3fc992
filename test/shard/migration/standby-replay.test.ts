/** Replays the changes of a shard with all data types on a standby, and compares that with a new copy. */
import { crc32 } from 'node:zlib';
import { expect } from 'chai';
import { buildScanSteps } from '../../../src/backup/restoring/import-steps.js';
import { ByteReader, noBytes } from '../../../src/runtime/bytes.js';
import {
  readBackupParts,
  splitBackupParts,
  type PartsRequest,
} from '../../../src/shard/export/backup-scan.js';
import {
  buildStepArgs,
  decodeRecord,
  type MigrationRecord,
} from '../../../src/shard/migration/migration-step.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { decodeSlotKey, KeyKind } from '../../../storage/index.js';
import { StandbyShard } from '../../sim/standby/standby-cluster.js';
import { cases } from '../../support/cases.js';
import { readPages, type Snapshot } from '../export/journaled-shard.js';
import { RandomWorkload } from '../export/random-workload.js';
import { bytes } from '../support/command-texts.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';
import { contentOf, expectCounted, slotPairs } from '../support/slot-content.js';

const tags = ['{1}', '{2}'];
const hashSlots = tags.map((tag) => slotOf(bytes(tag)));

/** Lists a hash slot and its pins, whose records a standby keeps together. */
function listParts({ states }: Snapshot, slot: Slot): readonly Slot[] {
  return [slot, ...(states.get(slot)?.pins ?? []).map((pin) => pin.slot)];
}

function findChange(snapshot: Snapshot, slot: Slot): number {
  return Math.max(
    ...listParts(snapshot, slot).map((part) => snapshot.states.get(part)?.change ?? 0),
  );
}

async function* readBlocks(snapshot: Snapshot, home: Slot): AsyncGenerator<Uint8Array> {
  const { scan, prefix, states } = snapshot;
  for (const slot of listParts(snapshot, home)) {
    const { instance = 0, keys = 0, checksum = 0 } = states.get(slot) ?? {};
    const instances = [{ slot, instance, keys, checksum }];
    for (let after: Uint8Array | undefined = noBytes; after !== undefined;) {
      const request: PartsRequest = { prefix, instances, after, since: undefined };
      for (const part of splitBackupParts(await scan.run(readBackupParts, request))) {
        yield part.records;
        after = part.end ? undefined : part.next;
      }
    }
  }
}

async function copySlot(
  shard: StandbyShard,
  id: number,
  from: Snapshot,
  slot: Slot,
): Promise<void> {
  const slots = [buildStepArgs(slot, { change: findChange(from, slot) })];
  await shard.proposeMigrationStep({ kind: 'reimport', id, peer: 0, slots });
  const copy = { slot, copied: false, sent: 0, blocks: readBlocks(from, slot) };
  for await (const step of buildScanSteps(id, [copy], true)) await shard.proposeMigrationStep(step);
}

/** Brings a slot to the snapshot as a restore point does. Returns the kinds of the replayed records. */
async function updateSlot(
  shard: StandbyShard,
  id: number,
  [earlier, later]: readonly [Snapshot, Snapshot],
  slot: Slot,
): Promise<readonly string[]> {
  const { appliedIndex } = earlier.journal.position;
  const parts = listParts(later, slot);
  const pages = await readPages(later, appliedIndex, parts);
  const isReplaced = parts.some(
    (part) => (later.journal.replacedIndexes.get(part) ?? 0) > appliedIndex,
  );
  if (isReplaced || pages.some(({ gap }) => gap)) {
    await copySlot(shard, id, later, slot);
    return [];
  }
  const records: MigrationRecord[] = [];
  for (const part of pages.flatMap((page) => page.parts))
    for (const reader = new ByteReader(part.records); reader.remaining > 0;)
      records.push(decodeRecord(reader));
  const part = { slot, offset: 0, change: findChange(later, slot), records };
  await shard.proposeMigrationStep({ kind: 'replay', id, peer: 0, parts: [part] });
  return records.map(({ kind, stored }) => `${stored === undefined ? 'remove' : 'put'} ${kind}`);
}

/** Lists the records, the score index and the expiry index of all slots, without their instances. */
async function listPairs({ replica }: StandbyShard): Promise<string> {
  const lines = (await slotPairs(replica)).map(({ key, value }) => {
    const { slot, kind, userKey } = decodeSlotKey(key);
    return `${slot} ${kind} ${Buffer.from(userKey).toString('hex')} ${crc32(value)}`;
  });
  return lines.join('\n');
}

/** Promotes the shard, and returns the replies to reads of every type. */
async function promoteAndRead(shard: StandbyShard, id: number): Promise<readonly string[]> {
  const slots = hashSlots.map((slot) =>
    buildStepArgs(slot, { epoch: 1, keys: shard.slotState(slot).keys }),
  );
  await shard.proposeMigrationStep({ kind: 'promote', id, peer: 0, slots });
  const served = new ServedShard(shard.replica);
  served.group.lead();
  const reads = [
    'STRLEN @text',
    'HGETALL @hash',
    'LRANGE @list 0 -1',
    'SCARD @set',
    'XLEN @stream',
  ];
  const replies: string[] = [];
  for (const tag of tags)
    for (const line of [...reads, 'ZRANGE @zset 0 -1 WITHSCORES', 'ZRANK @zset m99'])
      replies.push(await run(served, line.replace('@', tag)));
  return replies;
}

describe('a standby of a shard with all data types, expiry, leases, flushes and pins', function () {
  this.timeout(120_000);

  for (let seed = 1; seed <= cases(2); seed++)
    it(`D725: has the same records and indexes as a new copy (seed ${seed})`, async () => {
      const [source, standby] = [new RandomWorkload(seed), new StandbyShard()];
      const replayed = new Set<string>();
      let earlier = await source.shard.openSnapshot();
      let copy = new StandbyShard();
      for (const slot of hashSlots) await copySlot(standby, 1, earlier, slot);
      for (let id = 2; id <= 50; id++) {
        for (let n = 0; n < 5; n++) await source.step();
        const later = await source.shard.openSnapshot();
        for (const slot of hashSlots)
          for (const kind of await updateSlot(standby, id, [earlier, later], slot))
            replayed.add(kind);
        earlier = later;
        if (id % 7 === 0) await (id % 2 === 0 ? standby.replaceLeader() : standby.crash(3));
        if (id % 5 !== 0) continue;
        copy = new StandbyShard();
        for (const slot of hashSlots) {
          await copySlot(copy, id, later, slot);
          expectCounted(standby.replica, slot, await contentOf(standby.replica, slot));
        }
        expect(await listPairs(standby), `target ${id}`).to.equal(await listPairs(copy));
      }
      expect(await promoteAndRead(standby, 50)).to.deep.equal(await promoteAndRead(copy, 50));
      for (const kind of [KeyKind.value, KeyKind.element, KeyKind.garbage])
        expect([...replayed]).to.include.members([`put ${kind}`, `remove ${kind}`]);
    });
});
