/**
 * What is to be carried between a hash slot and a pin, piece by piece: records by name. The elements of a collection go
 * before its value, so that neither end ever has a value without them.
 *
 *   cursor = kind and key of the last record; behind an element: kind u8, length u32 and key of its collection, then its
 *            own key. Empty: the beginning.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type KeyRange,
  type Pair,
  type SlotInstance,
} from '../../storage/index.js';
import { ByteReader, ByteWriter } from '../bytes.js';
import { keySuccessor, type PinRule } from '../slots/pins.js';
import { birthOf, decodeValue } from './apply/value-codec.js';
import type { CarriedRecord, Carry } from './migration/pin-step.js';
import {
  behind,
  cursorAt,
  fitting,
  pairsOf,
  rangesFrom,
  type ChunkRoom,
  type ExportSource,
} from './slot-export.js';

export type CarriedPart = Pick<Carry, 'after' | 'next' | 'end' | 'records'>;

interface Found extends Pair {
  readonly record: CarriedRecord;
  /** The collection of an element. */
  readonly owner?: Uint8Array;
}

/** Reads the pin's values from a slot, then all session records, from behind a cursor. */
export async function carriedPart(
  source: ExportSource,
  rule: PinRule,
  cursor: Uint8Array,
  room: ChunkRoom,
): Promise<CarriedPart> {
  const { found, end } = await fitting(recordsOf(source, rule, cursor, room), room);
  const last = found.at(-1);
  const next = last === undefined ? cursor : cursorBehind(last);
  return { after: cursor, next, end, records: found.map(({ record }) => record) };
}

function cursorBehind({ record, owner }: Found): Uint8Array {
  if (owner === undefined) return cursorAt(record);
  const writer = new ByteWriter();
  writer.u8(record.kind);
  writer.lengthPrefixed(owner);
  writer.lengthPrefixed(record.key);
  return writer.finish();
}

async function* recordsOf(
  source: ExportSource,
  rule: PinRule,
  cursor: Uint8Array,
  room: ChunkRoom,
): AsyncGenerator<Found, void, void> {
  const { prefix, slot, instance } = source;
  const place = { slot, instance };
  const all = [valuesOf(prefix, place, rule), kindRange(prefix, place, KeyKind.session)];
  const { start, element } = placeOf(prefix, place, cursor);
  let from = element;
  for await (const pair of pairsOf(source, rangesFrom(start, all), room)) {
    const { kind, userKey: key } = decodeSlotKey(pair.key);
    if (kind === KeyKind.value) {
      const birth = birthOf(decodeValue(pair.value));
      if (birth !== undefined) {
        const elements = [kindRange(prefix, place, KeyKind.element, birth)];
        const left = from === undefined ? elements : rangesFrom(from, elements);
        for await (const each of pairsOf(source, left, room)) {
          const record = { kind: KeyKind.element, key: decodeSlotKey(each.key).userKey };
          yield { ...each, record, owner: key };
        }
      }
      from = undefined;
    }
    yield { ...pair, record: { kind: kind === KeyKind.value ? kind : KeyKind.session, key } };
  }
}

/** Engine keys at which the next piece begins: of its first value or session record, and of an element before that. */
function placeOf(
  prefix: Uint8Array,
  place: SlotInstance,
  cursor: Uint8Array,
): { readonly start: Uint8Array; readonly element?: Uint8Array } {
  if (cursor.length === 0) return { start: kindRange(prefix, place, KeyKind.value).start };
  if (cursor[0] !== KeyKind.element) return { start: behind(prefix, place, cursor) };
  const reader = new ByteReader(cursor.subarray(1));
  const start = slotKey(prefix, place, KeyKind.value, reader.lengthPrefixed());
  const last = { kind: KeyKind.element, key: reader.lengthPrefixed() };
  return { start, element: behind(prefix, place, cursorAt(last)) };
}

function valuesOf(prefix: Uint8Array, place: SlotInstance, { key, isPrefix }: PinRule): KeyRange {
  if (isPrefix) return kindRange(prefix, place, KeyKind.value, key);
  const start = slotKey(prefix, place, KeyKind.value, key);
  return { start, end: keySuccessor(start) };
}
