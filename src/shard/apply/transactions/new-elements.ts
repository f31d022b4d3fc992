/**
 * A bulk load of the collections that a staged round creates, such as the result of ZUNIONSTORE. Their
 * ids were never used, so `apply` writes the elements without looking for old records. The elements
 * stay packed until then.
 *
 *   packed = for each element: key, type u8, content
 *
 * Invariant: no packed key has a record, and none occurs twice in its round.
 */
import type { Pair } from '../../../../storage/index.js';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { decodeElementType, encodeElementType } from '../../values/collection-type.js';
import { encodeElement } from '../../values/element-codec.js';
import type { ElementPut } from '../commands/optimistic-commit.js';
import type { NewElements } from './stage.js';

export function packNewElements(slot: Slot, puts: readonly ElementPut[]): NewElements {
  const writer = new ByteWriter();
  for (const { key, type, content } of puts) {
    writer.lengthPrefixed(key);
    writer.u8(encodeElementType(type));
    writer.lengthPrefixed(content);
  }
  return { slot, packed: writer.finish() };
}

/** Throws RangeError if the elements are malformed, or if there are none. */
export function checkNewElements({ packed }: NewElements): void {
  const reader = new ByteReader(packed);
  do {
    reader.lengthPrefixed();
    decodeElementType(reader.u8());
    reader.lengthPrefixed();
  } while (reader.remaining > 0);
}

/** Returns the element records, each with the change number `change`. */
export function unpackNewElements({ packed }: NewElements, change: number): readonly Pair[] {
  const records: Pair[] = [];
  for (const reader = new ByteReader(packed); reader.remaining > 0;) {
    const key = reader.lengthPrefixed();
    const type = decodeElementType(reader.u8());
    records.push({ key, value: encodeElement({ type, change, content: reader.lengthPrefixed() }) });
  }
  return records;
}
