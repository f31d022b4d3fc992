/**
 * Converts the values of a backup or a cut to the dump items that `quorate backup cat` and `quorate kv dump`
 * write, and `quorate kv load` reads.
 */
import { KeyKind } from '../../../storage/index.js';
import { noBytes, startsWith } from '../../runtime/bytes.js';
import { slotOf } from '../../slots/slot.js';
import { AttachedKeys } from './attached-keys.js';
import { addFieldExpiries, encodeBulkStrings, type DumpItem } from './dump-item.js';
import { findHashSlot, type Manifest, type ManifestSlot } from '../format/manifest.js';
import { readValues, type ValuePart } from './read-values.js';
import { findSourceHashSlot, listBackupRuns, listCutRuns, type RecordRun } from './record-runs.js';
import type { Cut } from '../cut/slot-source.js';
import { decodeRecords } from '../format/records.js';
import type { BackupRepository } from '../format/repository.js';

/**
 * Yields the items of all keys that start with `prefix`, slot by slot. Keys that had expired at
 * backup time are skipped. So are leases and their keys, which a load would make permanent;
 * `attachedKeys` counts those keys.
 */
export async function* readDumpItems(
  { store }: BackupRepository,
  manifest: Manifest,
  prefix: Uint8Array,
  attachedKeys = new AttachedKeys(),
): AsyncGenerator<DumpItem> {
  // A printed key cannot be taken back, so all leases are read first.
  if (manifest.hasStreams === true)
    for (const run of listBackupRuns(store, manifest))
      for await (const block of run.read())
        for (const record of decodeRecords(block)) attachedKeys.addRecord(record);
  const slots = manifest.slots.filter((each) => mayContainPrefix(each, prefix));
  yield* readItems(listBackupRuns(store, { packs: manifest.packs, slots }), prefix, attachedKeys);
}

/** Works like `readDumpItems`, for the cut of a running cluster. */
export async function* readCutItems(
  cut: Pick<Cut, 'sources'>,
  prefix: Uint8Array,
  attachedKeys: AttachedKeys,
): AsyncGenerator<DumpItem> {
  // The pass that reads the leases also finds the slots that are worth a second one.
  const hashSlots = new Set<number>();
  for (const source of cut.sources) {
    const hashSlot = findSourceHashSlot(source);
    for await (const block of source.readChunks())
      for (const record of decodeRecords(block)) {
        attachedKeys.addRecord(record);
        if (record.kind === KeyKind.value && startsWith(record.key, prefix))
          hashSlots.add(hashSlot);
      }
  }
  const sources = cut.sources.filter((source) => hashSlots.has(findSourceHashSlot(source)));
  for (const source of sources) source.rewind?.();
  yield* readItems(listCutRuns({ sources }), prefix, attachedKeys);
}

async function* readItems(
  runs: readonly RecordRun[],
  prefix: Uint8Array,
  attachedKeys: AttachedKeys,
): AsyncGenerator<DumpItem> {
  let number = 1;
  for await (const part of readValues(runs, { attachedKeys, prefix })) {
    yield toDumpItem(part, number);
    number = part.isLast ? 1 : number + 1;
  }
}

/**
 * Returns false if the slot cannot hold keys with this prefix. If the prefix contains a complete
 * hash tag, its keys can only be in that tag's hash slot, or be pinned from that slot.
 */
function mayContainPrefix(slot: ManifestSlot, prefix: Uint8Array): boolean {
  const hasTag = /^[^{]*\{[^}]+\}/.test(Buffer.from(prefix).toString('latin1'));
  return !hasTag || findHashSlot(slot) === slotOf(prefix);
}

function toDumpItem(
  { key, type, expiresAtMs, elements, isLast }: ValuePart,
  number: number,
): DumpItem {
  if (type === 'string') return { key, value: elements[0]?.[0] ?? noBytes, expiresAtMs };
  const strings = elements.flatMap((element) =>
    type === 'stream' ? [Buffer.from(String(element.length)), ...element] : element.slice(0, 2),
  );
  const expiriesMs = type === 'hash' ? elements.map((field) => Number(field[2] ?? 0)) : [];
  const part = addFieldExpiries({ type, number, isLast }, expiriesMs);
  return { key, type, expiresAtMs, value: encodeBulkStrings(strings), part };
}
