/**
 * Lists, in parts, the records to transfer between a hash slot and a pin.
 *
 * Invariant: a collection's elements precede its value record, so neither side ever has a value
 * without its elements. For example, a large hash is listed as its fields and then its metadata.
 *
 * A cursor holds the kind and key of the last record, and is empty at the start. After an element
 * it holds the kind (u8), the collection's key and the element's key, each key with a length
 * prefix.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type KeyRange,
  type Pair,
  type SlotInstance,
} from '../../../storage/index.js';
import { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import { keySuccessor, type PinRule } from '../../slots/pins.js';
import { getCollectionId, decodeValue } from '../apply/codecs/value-codec.js';
import type { TransferredRecord, PinTransfer } from '../migration/pin-step.js';
import {
  getKeyAfterCursor,
  encodeRecordCursor,
  takeWithinLimits,
  iterateRanges,
  clipRanges,
  type ChunkLimits,
  type ExportSource,
} from './slot-export.js';

/** One batch of records to move between a hash slot and a pin (a separate slot for hot keys). */
export type PinTransferPart = Pick<PinTransfer, 'after' | 'next' | 'end' | 'records'>;

interface PinRecord extends Pair {
  readonly record: TransferredRecord;
  /** For an element record, the key of its collection. */
  readonly owner?: Uint8Array;
}

/**
 * Reads the next part after `cursor`: first the slot's values that match the pin, then all its
 * session records.
 */
export async function readPinTransferPart(
  source: ExportSource,
  rule: PinRule,
  cursor: Uint8Array,
  limits: ChunkLimits,
): Promise<PinTransferPart> {
  const { found, end } = await takeWithinLimits(
    iteratePinRecords(source, rule, cursor, limits),
    limits,
  );
  const last = found.at(-1);
  const next = last === undefined ? cursor : encodeCursorAfter(last);
  return { after: cursor, next, end, records: found.map(({ record }) => record) };
}

function encodeCursorAfter({ record, owner }: PinRecord): Uint8Array {
  if (owner === undefined) return encodeRecordCursor(record);
  const writer = new ByteWriter();
  writer.u8(record.kind);
  writer.lengthPrefixed(owner);
  writer.lengthPrefixed(record.key);
  return writer.finish();
}

async function* iteratePinRecords(
  source: ExportSource,
  rule: PinRule,
  cursor: Uint8Array,
  limits: ChunkLimits,
): AsyncGenerator<PinRecord, void, void> {
  const { prefix, slot, instance } = source;
  const slotInstance = { slot, instance };
  const all = [
    getPinnedValueRange(prefix, slotInstance, rule),
    kindRange(prefix, slotInstance, KeyKind.session),
  ];
  const { start, element } = decodeResumeKeys(prefix, slotInstance, cursor);
  let from = element;
  for await (const pair of iterateRanges(source, clipRanges(start, all), limits)) {
    const { kind, userKey: key } = decodeSlotKey(pair.key);
    if (kind === KeyKind.value) {
      const collectionId = getCollectionId(decodeValue(pair.value));
      if (collectionId !== undefined) {
        const elements = [kindRange(prefix, slotInstance, KeyKind.element, collectionId)];
        const left = from === undefined ? elements : clipRanges(from, elements);
        for await (const each of iterateRanges(source, left, limits)) {
          const record = { kind: KeyKind.element, key: decodeSlotKey(each.key).userKey };
          yield { ...each, record, owner: key };
        }
      }
      from = undefined;
    }
    yield { ...pair, record: { kind: kind === KeyKind.value ? kind : KeyKind.session, key } };
  }
}

/**
 * Decodes a cursor to the engine keys of the next value or session record and of the next element.
 */
function decodeResumeKeys(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  cursor: Uint8Array,
): { readonly start: Uint8Array; readonly element?: Uint8Array } {
  if (cursor.length === 0) return { start: kindRange(prefix, slotInstance, KeyKind.value).start };
  if (cursor[0] !== KeyKind.element)
    return { start: getKeyAfterCursor(prefix, slotInstance, cursor) };
  const reader = new ByteReader(cursor.subarray(1));
  const start = slotKey(prefix, slotInstance, KeyKind.value, reader.lengthPrefixed());
  const last = { kind: KeyKind.element, key: reader.lengthPrefixed() };
  return { start, element: getKeyAfterCursor(prefix, slotInstance, encodeRecordCursor(last)) };
}

function getPinnedValueRange(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  { key, isPrefix }: PinRule,
): KeyRange {
  if (isPrefix) return kindRange(prefix, slotInstance, KeyKind.value, key);
  const start = slotKey(prefix, slotInstance, KeyKind.value, key);
  return { start, end: keySuccessor(start) };
}
