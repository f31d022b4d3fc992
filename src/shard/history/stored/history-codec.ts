/**
 * Encodes the keys and values of a replica's stored history. The keys lie among the replica's markers,
 * which snapshots, backups and state hashes exclude. The key journal has the same layout, with "j" in place of "w".
 *
 *   "ws"                          = generation u64, applied index u64, count u32, then each: prefix, the numbers of `Chain` as u64;
 *                                   then for each chain: base u64, count u32, the numbers of each `Hole` as u64
 *   "wr" rule "e" last index u64  = previous index u64, time u64, activations, then each entry: index u64, events
 *   "wr" rule "a" slot, epoch     = the log index of that activation u64
 *   rule                          = length u8, prefix
 *   activations                   = count u32, then each: slot u16, epoch u64
 *
 * Every value begins with a version u8, and ends with a CRC-32 of its other bytes. Release 0.4.0 ignores
 * the bases and holes, and omits them when it writes. That is safe, because it reads nothing below a floor.
 */
import { crc32 } from 'node:zlib';
import type { LogIndex } from '../../../../raft/index.js';
import type { KeyRange } from '../../../../storage/engine.js';
import { prefixUpperBound } from '../../../../storage/keys.js';
import { asBuffer, ByteReader, ByteWriter, copyBytes, readU64 } from '../../../runtime/bytes.js';

const formatVersion = 2;
const checksumBytes = 4;
/** This byte, an ASCII "s", follows the store's key in the key of its state. */
const stateTag = 0x73;
/** This byte, an ASCII "r", follows the store's key in the key of a chain. */
const ruleTag = 0x72;
/** This byte, an ASCII "e", follows the chain's key in the key of a record of events. */
const eventsTag = 0x65;
/** This byte, an ASCII "a", follows the chain's key in the key of an activation. */
const activationTag = 0x61;

/**
 * A chain is the sequence of records that one replica keeps for one rule of `--watch-retain`, or as its
 * key journal. Each record stores the last log index of the record before it, so that a reader notices a missing one.
 */
export interface Chain {
  /** The chain holds the events of the user keys with this prefix. */
  readonly prefix: Uint8Array;
  /** The chain has every event after this log index. */
  floor: LogIndex;
  /** The events up to this log index are gone for good. It equals `floor` unless there are holes. */
  base: LogIndex;
  /** Lists the holes between `base` and `floor`, in log order (chain-holes.ts). */
  holes: readonly Hole[];
  /**
   * The records up to this log index have been deleted. It is below `base` while unusable records
   * await deletion.
   */
  trimmedIndex: LogIndex;
  /** The newest record or hole ends at this log index, which becomes the next record's `previousIndex`. */
  headIndex: LogIndex;
  /** The records take this many bytes, including their keys. */
  bytes: number;
  /** The oldest record was written at this wall-clock time. */
  oldestMs: number;
}

/** A hole is a span of log entries that the replica has not recorded, and may copy from another one. */
export interface Hole {
  /** The hole has the log indexes above `after`, up to and including `through`. */
  readonly after: LogIndex;
  readonly through: LogIndex;
  /** The last record or hole before this hole ends at this log index. */
  readonly previousIndex: LogIndex;
  /** No event of the hole happened after this wall-clock time. */
  readonly timeMs: number;
  /** True if no replica has supplied the events in time, so readiness and watches no longer wait for them. It is not stored. */
  isPostponed?: boolean;
}

export interface HistoryState {
  /**
   * The history belongs to this generation of the replica's log. A forced recovery starts a new
   * one.
   */
  readonly generation: number;
  /** The chains are complete up to this log index. */
  readonly appliedIndex: LogIndex;
  readonly chains: readonly Chain[];
}

export interface Activation {
  readonly slot: number;
  readonly epoch: number;
}

/** Holds the events of one log entry, in the encoding of shard-event.ts. */
export interface EncodedEntry {
  readonly index: LogIndex;
  readonly events: Uint8Array;
}

export interface HistoryRecord {
  /** The chain has no events between this log index and the record's first entry. */
  readonly previousIndex: LogIndex;
  readonly timeMs: number;
  /**
   * Lists the record's activations: the events with which the shard began to serve a slot. Each has
   * its own engine key, which is deleted together with the record.
   */
  readonly activations: readonly Activation[];
  readonly entries: readonly EncodedEntry[];
}

export interface RecordedEntry extends EncodedEntry {
  readonly activations: readonly Activation[];
}

/** Holds a record that is about to be written. */
export interface NewRecord extends Pick<HistoryRecord, 'previousIndex' | 'timeMs'> {
  readonly entries: readonly RecordedEntry[];
}

// ---- Keys

export function encodeStateKey(storeKey: Uint8Array): Uint8Array {
  return Buffer.concat([storeKey, Buffer.of(stateTag)]);
}

/** Returns the bytes with which all engine keys of a chain begin. */
export function encodeChainKey(storeKey: Uint8Array, { prefix }: Chain): Uint8Array {
  return Buffer.concat([storeKey, Buffer.of(ruleTag, prefix.length), prefix]);
}

/** Returns the engine keys of one chain, or without `chain` those of the whole store. */
export function getStoreRange(storeKey: Uint8Array, chain?: Chain): KeyRange {
  const start = chain ? encodeChainKey(storeKey, chain) : storeKey;
  return { start, end: prefixUpperBound(start) };
}

export function encodeRecordKey(chainKey: Uint8Array, lastIndex: LogIndex): Uint8Array {
  const writer = new ByteWriter(chainKey.length + 9);
  writer.raw(chainKey);
  writer.u8(eventsTag);
  writer.u64(lastIndex);
  return writer.finish();
}

export function decodeLastIndex(recordKey: Uint8Array): LogIndex {
  return readU64(asBuffer(recordKey), recordKey.length - 8);
}

export function encodeActivationKey(chainKey: Uint8Array, activation: Activation): Uint8Array {
  const writer = new ByteWriter(chainKey.length + 11);
  writer.raw(chainKey);
  writer.u8(activationTag);
  writeActivation(writer, activation);
  return writer.finish();
}

// ---- Values. Each decoder returns undefined for a damaged value.

export function encodeState({ generation, appliedIndex, chains }: HistoryState): Uint8Array {
  const writer = beginValue(64);
  writer.u64(generation);
  writer.u64(appliedIndex);
  writer.u32(chains.length);
  for (const { prefix, floor, trimmedIndex, headIndex, bytes, oldestMs } of chains) {
    writer.lengthPrefixed(prefix);
    for (const number of [floor, trimmedIndex, headIndex, bytes, oldestMs]) writer.u64(number);
  }
  for (const { base, holes } of chains) {
    writer.u64(base);
    writer.u32(holes.length);
    for (const { after, through, previousIndex, timeMs } of holes)
      for (const number of [after, through, previousIndex, timeMs]) writer.u64(number);
  }
  return finishValue(writer);
}

export function decodeState(value: Uint8Array): HistoryState | undefined {
  const reader = openValue(value);
  if (reader === undefined) return undefined;
  const generation = reader.u64();
  const appliedIndex = reader.u64();
  const heads = reader.list(() => ({
    prefix: copyBytes(reader.lengthPrefixed()),
    floor: reader.u64(),
    trimmedIndex: reader.u64(),
    headIndex: reader.u64(),
    bytes: reader.u64(),
    oldestMs: reader.u64(),
  }));
  const readHole = (): Hole => ({
    after: reader.u64(),
    through: reader.u64(),
    previousIndex: reader.u64(),
    timeMs: reader.u64(),
  });
  const chains: Chain[] = [];
  for (const head of heads)
    if (reader.remaining === 0) chains.push({ ...head, base: head.floor, holes: [] });
    else chains.push({ ...head, base: reader.u64(), holes: reader.list(readHole) });
  return { generation, appliedIndex, chains };
}

export function encodeRecord(record: HistoryRecord): Uint8Array {
  const { previousIndex, timeMs, activations, entries } = record;
  const entryBytes = entries.reduce((sum, { events }) => sum + 12 + events.length, 0);
  const writer = beginValue(20 + 10 * activations.length + entryBytes);
  writer.u64(previousIndex);
  writer.u64(timeMs);
  writer.u32(activations.length);
  for (const activation of activations) writeActivation(writer, activation);
  for (const { index, events } of entries) {
    writer.u64(index);
    writer.lengthPrefixed(events);
  }
  return finishValue(writer);
}

export function decodeRecord(value: Uint8Array): HistoryRecord | undefined {
  const reader = openValue(value);
  if (reader === undefined) return undefined;
  const [previousIndex, timeMs] = [reader.u64(), reader.u64()];
  const activations = reader.list(() => ({ slot: reader.u16(), epoch: reader.u64() }));
  const entries: EncodedEntry[] = [];
  while (reader.remaining > 0)
    entries.push({ index: reader.u64(), events: reader.lengthPrefixed() });
  return { previousIndex, timeMs, activations, entries };
}

export function encodeActivationIndex(index: LogIndex): Uint8Array {
  const writer = beginValue(8);
  writer.u64(index);
  return finishValue(writer);
}

export function decodeActivationIndex(value: Uint8Array): LogIndex | undefined {
  return openValue(value)?.u64();
}

function writeActivation(writer: ByteWriter, { slot, epoch }: Activation): void {
  writer.u16(slot);
  writer.u64(epoch);
}

export function beginValue(expectedBodyBytes: number): ByteWriter {
  const writer = new ByteWriter(1 + expectedBodyBytes + checksumBytes);
  writer.u8(formatVersion);
  return writer;
}

export function finishValue(writer: ByteWriter): Uint8Array {
  writer.u32(crc32(writer.view()));
  return writer.finish();
}

/** Returns a reader of the value's body, or undefined if its version or checksum is wrong. */
export function openValue(value: Uint8Array): ByteReader | undefined {
  const content = value.subarray(0, -checksumBytes);
  if (content[0] !== formatVersion) return undefined;
  const isIntact = asBuffer(value).readUInt32BE(content.length) === crc32(content);
  return isIntact ? new ByteReader(content.subarray(1)) : undefined;
}
