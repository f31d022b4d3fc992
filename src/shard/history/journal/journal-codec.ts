/**
 * Encodes the contents of the key journal. Each apply batch writes one record in the format of the
 * watch history (history-codec.ts), which holds journal entries instead of watch events.
 *
 *   entry          = digest u32, length of the name u32, name
 *   name           = slot u16, kind u8, key
 *   replaced slots = count u32, then each: slot u16, log index u64
 *   term starts    = count u32, then each: term u64, log index u64, log time before u64, log time after u64
 */
import type { TermStart } from '../../../../proto/messages.js';
import type { Entry, LogIndex } from '../../../../raft/index.js';
import { asBuffer, ByteWriter } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { RecordKind } from '../../migration/change-index.js';
import { beginValue, finishValue, openValue } from '../stored/history-codec.js';

/** The entry of a deleted record has this digest, which `toDigest` never returns. */
export const deletionDigest = 0;
const entryHeaderBytes = 8;
const nameHeaderBytes = 3;

/** Truncates a record's checksum to a nonzero 30-bit digest, which V8 stores without a heap allocation. */
export function toDigest(checksum: number): number {
  return (checksum >>> 2) | 1;
}

/** Collects what one apply batch adds to the key journal. */
export class JournalBatch {
  readonly entries = new ByteWriter();
  readonly replacedSlots: Slot[] = [];
  /** The batch's commands that begin a term which the journal has not seen. */
  readonly termStarts: TermStart[] = [];
  private lastTerm: number;

  /** `lastTerm` is the newest term that the journal has seen. */
  constructor(lastTerm = 0) {
    this.lastTerm = lastTerm;
  }

  /** Ends a command, which has moved the shard's log time from `beforeMs` to `afterMs`. */
  endEntry({ term, index }: Entry, beforeMs: number, afterMs: number): void {
    if (term === this.lastTerm) return;
    this.lastTerm = term;
    this.termStarts.push({ term, index, beforeMs, afterMs });
  }

  /** Adds an entry for a written record, or for a deleted one if `checksum` is undefined. */
  add(slot: Slot, kind: RecordKind, key: Uint8Array, checksum: number | undefined): void {
    const { entries } = this;
    entries.u32(checksum === undefined ? deletionDigest : toDigest(checksum));
    entries.u32(nameHeaderBytes + key.length);
    entries.u16(slot);
    entries.u8(kind);
    entries.raw(key);
  }

  /** Marks a slot that has changed without journal entries. The next restore point copies it whole. */
  markReplaced(slot: Slot): void {
    this.replacedSlots.push(slot);
  }
}

/** Calls `visit` for each entry. The names are Latin-1 strings, which sort like the engine's keys. */
export function visitEntries(
  entries: Uint8Array,
  visit: (name: string, digest: number) => void,
): void {
  const bytes = asBuffer(entries);
  for (let start = 0; start < bytes.length;) {
    const end = start + entryHeaderBytes + bytes.readUInt32BE(start + 4);
    visit(bytes.toString('latin1', start + entryHeaderBytes, end), bytes.readUInt32BE(start));
    start = end;
  }
}

export interface RecordName {
  readonly slot: number;
  readonly kind: RecordKind;
  readonly key: Uint8Array;
}

export function decodeName(name: string): RecordName {
  return {
    slot: (name.charCodeAt(0) << 8) | name.charCodeAt(1),
    kind: name.charCodeAt(2) as RecordKind,
    key: Buffer.from(name.slice(nameHeaderBytes), 'latin1'),
  };
}

export function encodeReplacedSlots(indexes: ReadonlyMap<number, LogIndex>): Uint8Array {
  const writer = beginValue(4 + 10 * indexes.size);
  writer.u32(indexes.size);
  for (const [slot, index] of indexes) {
    writer.u16(slot);
    writer.u64(index);
  }
  return finishValue(writer);
}

export function encodeTermStarts(starts: readonly TermStart[]): Uint8Array {
  const writer = beginValue(4 + 32 * starts.length);
  writer.u32(starts.length);
  for (const { term, index, beforeMs, afterMs } of starts)
    for (const number of [term, index, beforeMs, afterMs]) writer.u64(number);
  return finishValue(writer);
}

/** Returns undefined if the value is damaged. */
export function decodeTermStarts(value: Uint8Array): readonly TermStart[] | undefined {
  const reader = openValue(value);
  return reader?.list(() => ({
    term: reader.u64(),
    index: reader.u64(),
    beforeMs: reader.u64(),
    afterMs: reader.u64(),
  }));
}

/** Returns undefined if the value is damaged. */
export function decodeReplacedSlots(value: Uint8Array): Map<number, LogIndex> | undefined {
  const reader = openValue(value);
  return reader && new Map(reader.list(() => [reader.u16(), reader.u64()] as const));
}
