/** Encodes ranges of slots: their count as u32, and then the first and the last slot of each as u16. */
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';

export function encodeSlotSpans(writer: ByteWriter, slots: readonly SlotSpan[]): void {
  writer.u32(slots.length);
  for (const { first, last } of slots) {
    writer.u16(first);
    writer.u16(last);
  }
}

/** Decodes slot ranges. Throws RangeError if a range ends before it begins. */
export function decodeSlotSpans(reader: ByteReader): readonly SlotSpan[] {
  return reader.list(() => {
    const [first, last] = [reader.u16(), reader.u16()];
    if (last < first) throw new RangeError(`slots from ${first} to ${last}`);
    return { first, last };
  });
}

const bootstrapVersion = 1;

/** Encodes a shard's initial slots as version u8, followed by the slot ranges. */
export function encodeInitialSlots(slots: readonly SlotSpan[]): Uint8Array {
  const writer = new ByteWriter();
  writer.u8(bootstrapVersion);
  encodeSlotSpans(writer, slots);
  return writer.finish();
}

export function decodeInitialSlots(stored: Uint8Array): readonly SlotSpan[] {
  const reader = new ByteReader(stored);
  const version = reader.u8();
  if (version !== bootstrapVersion) throw new RangeError(`shard founding of version ${version}`);
  return decodeSlotSpans(reader);
}
