/**
 * Fills a new cluster with the steps of a restore, which is several times as fast as SET. The keys
 * arrive in slot order, so the tables overlap less than after a load by clients.
 */
import { KeyKind } from '../../../storage/index.js';
import { runWorkers } from '../../../src/runtime/parallel.js';
import { ByteWriter, KiB } from '../../../src/runtime/bytes.js';
import type { QuorateClient } from '../../../src/client/index.js';
import { encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import {
  buildStepArgs,
  encodeRecord,
  encodeStep,
  type MigrationStep,
  type PackedPart,
} from '../../../src/shard/migration/migration-step.js';
import { slotCount, slotOf, type Slot } from '../../../src/slots/slot.js';
import { buildKey, deriveValue, largeValueBytes } from '../load/key-space.js';

/** The migration id and the source shard of a restore. */
const restoreIds = { id: 1, peer: 0 };
/** A batch imports this many consecutive slots. */
const slotsPerBatch = 256;
/** This many batches are imported at once. */
const concurrentBatches = 3;
const chunkBytes = 768 * KiB;
/** The change number of all records and slots. */
const change = 1;

/** Creates a cluster of one shard and one replica that holds the keys below `keyCount`. */
export async function importKeys(client: QuorateClient, keyCount: number): Promise<void> {
  const keyNumbersBySlot = Array.from({ length: slotCount }, (): number[] => []);
  for (let n = 0; n < keyCount; n++) keyNumbersBySlot[slotOf(buildKey(n))]?.push(n);
  await client.initCluster({ shards: 1, replicas: 1, restoring: 'benchmark' });
  const send = async (step: MigrationStep): Promise<void> => {
    const writer = new ByteWriter();
    encodeStep(writer, step);
    await client.stepMigration({ shardId: 1, steps: [writer.finish()], slots: [] });
  };
  const firstSlots = Array.from({ length: slotCount / slotsPerBatch }, (_, n) => n * slotsPerBatch);
  await runWorkers(concurrentBatches, firstSlots, async (own) => {
    for (const first of own) {
      const batch = Array.from({ length: slotsPerBatch }, (_, n) => (first + n) as Slot);
      const slots = batch.map((slot) => buildStepArgs(slot, { epoch: 1, change }));
      await send({ kind: 'importBegin', ...restoreIds, slots });
      for (const chunk of packChunks(batch, keyNumbersBySlot)) await send(chunk);
      await send({ kind: 'seal', ...restoreIds, slots });
      await send({ kind: 'activate', ...restoreIds, slots });
    }
  });
}

/** Yields the records of the slots. A slot's cursor is the number of its keys that were sent. */
function* packChunks(
  slots: readonly Slot[],
  keyNumbersBySlot: readonly (readonly number[])[],
): Generator<MigrationStep> {
  const records = new ByteWriter(chunkBytes + 2 * largeValueBytes);
  const parts: PackedPart[] = [];
  const encodeCursor = (sent: number): Buffer => Buffer.from(sent === 0 ? '' : String(sent));
  for (const slot of slots) {
    const keyNumbers = keyNumbersBySlot[slot] ?? [];
    for (let [sent, end] = [0, false]; !end;) {
      const [after, start] = [encodeCursor(sent), records.size];
      for (; sent < keyNumbers.length && records.size < chunkBytes; sent++)
        writeRecord(records, keyNumbers[sent] ?? 0);
      end = sent === keyNumbers.length;
      parts.push({ slot, after, next: encodeCursor(sent), end, length: records.size - start });
      if (records.size < chunkBytes && slot !== slots.at(-1)) continue;
      yield {
        kind: 'packedChunk',
        ...restoreIds,
        parts: parts.splice(0),
        records: records.finish(),
      };
    }
  }
}

function writeRecord(writer: ByteWriter, keyNumber: number): void {
  const bytes = deriveValue(keyNumber, largeValueBytes);
  const stored = encodeValue({ revision: change, ordinal: 0, expiresAtMs: 0, bytes });
  encodeRecord(writer, { kind: KeyKind.value, key: buildKey(keyNumber), change, stored });
}
