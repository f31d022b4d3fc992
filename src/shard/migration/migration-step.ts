/**
 * The steps of a live slot migration, as commands in a shard's log. The owner gives a slot away; no
 * shard can take one. Each step is valid in one ownership state and migration id, and is otherwise
 * a no-op, so the driver can safely retry it.
 *
 * A successful migration runs exportBegin, importBegin, chunks, freeze, the last chunks, seal,
 * handover, activate and collect.
 *
 *   step   = kind u8, migration u64, peer u32, then parts (for a chunk) or args (otherwise)
 *   args   = count u32, then each: slot u16, epoch u64, change u64, keys u64, checksum u64,
 *            log time u64, and for an import with pins: last pin u16, pins as in slot-state.ts
 *   part   = slot u16, kind u8 (1 scan: after, next, end u8; 2 changes: after u64, through u64),
 *            records
 *   record = kind u8 (KeyKind; +128 if removed), change u64, key, [stored]
 *   after, next, key, stored = length u32, bytes
 *
 * The scan travels in packed chunks. Their records stay in one buffer, which
 * only worker threads encode and store (packed-export.ts, packed-import.ts).
 *
 *   packed chunk = count u32, then each part: slot u16, after, next, end u8, length u32;
 *                  then the records of all parts, back to back
 *
 * The checkpoints of leases travel between the handover and the activation.
 *
 *   checkpoints = count u32, then each as in lease-checkpoint.ts
 *
 * A standby cluster uses reimport, replay and promote (apply-standby.ts).
 *
 *   replay = count u32, then each part: slot u16, offset u64, change u64, records
 *
 * From level 8, indexedFreeze, indexedHandover and unconditionalPromote replace freeze, handover and
 * promote. The args of an indexedHandover end with: freeze index u64.
 */
import type { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import type { Slot } from '../../slots/slot.js';
import { parseRecordKind, type RecordKind } from './change-index.js';
import { decodeCheckpoint, encodeCheckpoint, type LeaseCheckpoint } from './lease-checkpoint.js';
import { decodePins, encodePins, type SlotPin } from './slot-state.js';

/** The arguments of a step for one slot. Numbers that the step does not use are 0. */
export interface SlotStepArgs {
  readonly slot: Slot;
  readonly epoch: number;
  /** The slot's change number, a counter that grows with each write. */
  readonly change: number;
  /** The number of keys in the target's copy, which a replica compares with its own at the handover. */
  readonly keys: number;
  readonly checksum: number;
  readonly logTimeMs: number;
  /**
   * The pins (separate slots for hot keys) of an imported hash slot, copied from the source. They
   * cannot change during the export.
   */
  readonly pins?: readonly SlotPin[];
  /** The slot number of the latest pin that was split off the imported hash slot. */
  readonly lastPin?: number;
  /** The log index of the `indexedFreeze` during which the target has sealed its copy. */
  readonly freezeIndex?: number;
}

/** A record sent to the target. `stored` is undefined if the source removed the record. */
export interface MigrationRecord {
  readonly kind: RecordKind;
  readonly key: Uint8Array;
  /** The number of the change that wrote or removed the record. */
  readonly change: number;
  readonly stored: Uint8Array | undefined;
}

/** The section of a slot's scan that a part covers. */
export interface ScanProgress {
  /** `after` and `next` are scan cursors: record kind u8, then key. Empty means the start. */
  readonly after: Uint8Array;
  readonly next: Uint8Array;
  readonly end: boolean;
}

/**
 * One slot's records in a chunk. The target applies a part only if it continues the previous one.
 */
export interface ChunkPart {
  readonly slot: Slot;
  readonly progress:
    | ({ readonly kind: 'scan' } & ScanProgress)
    | { readonly kind: 'changes'; readonly after: number; readonly through: number };
  readonly records: readonly MigrationRecord[];
}

/** One slot's share of a packed chunk. */
export interface PackedPart extends ScanProgress {
  readonly slot: Slot;
  /** The number of bytes that the part's records take in `PackedChunk.records`. */
  readonly length: number;
}

/** Scanned records of any number of slots. It has no changes and no removed records. */
export interface PackedChunk {
  readonly parts: readonly PackedPart[];
  /** The encoded records, in the order of the parts. */
  readonly records: Uint8Array;
}

/** Holds consecutive changes that a restore point makes to one slot of a standby. */
export interface ReplayPart {
  readonly slot: Slot;
  /** This many of the point's records for the slot precede `records`. */
  readonly offset: number;
  /** The slot has this change number at the restore point. */
  readonly change: number;
  readonly records: readonly MigrationRecord[];
}

export interface ReplayStep {
  readonly kind: 'replay';
  readonly id: number;
  readonly peer: number;
  readonly parts: readonly ReplayPart[];
}

const stepCodes = {
  /** The source starts recording changes in the change index. */
  exportBegin: 1,
  /** The source stops reads, writes and expiry. */
  freeze: 2,
  /** The source resumes serving, and the export continues. */
  thaw: 3,
  /**
   * The source irrevocably gives up the slot if the target's copy matches. The step carries
   * the copy's change number, key count and checksum, and the log time of the freeze that it saw.
   * A step that refers to another freeze is ignored.
   */
  handover: 4,
  /** The source ends the migration and keeps the slots that it has not handed over. */
  endExport: 5,
  /** The source deletes the data of handed-over slots. Sent only once the target serves them. */
  collect: 6,
  /** The target creates an empty slot instance. The args are the source's epoch and change. */
  importBegin: 7,
  /**
   * The target confirms that it has all changes up to the freeze. The args are change and log time.
   */
  seal: 8,
  /**
   * The target starts serving, at the epoch in the args. Each replica compares its key count and
   * checksum with those of the source, which the args have too. The step is sent only after the handover.
   */
  activate: 9,
  /** The target discards its copy. Sent only after the source has ended the export. */
  endImport: 10,
  /** A standby discards its copy of a slot, and begins an empty one with the given change number. */
  reimport: 16,
  /** A standby starts serving its copy. The args are epoch, change, key count and log time. */
  promote: 17,
  /** The source freezes the slot, and records the log index of this step. */
  indexedFreeze: 18,
  /**
   * The source irrevocably gives up the slot, if the step names the slot's last `indexedFreeze` and
   * no thaw has followed it. Unlike `handover`, it has that effect on a damaged replica too.
   */
  indexedHandover: 19,
  /** Like `promote`, but a replica with another key count also starts serving. */
  unconditionalPromote: 20,
  /** Like `unconditionalPromote`, but its `change` is a revision floor. Requires cluster level 9. */
  promoteAtFloor: 21,
} as const;
const chunkCode = 11;
/** The code of an `importBegin` step whose slots have pins. */
const importPinsCode = 12;
const packedChunkCode = 13;
const checkpointsCode = 14;
const replayCode = 15;

export type SlotStepKind = keyof typeof stepCodes;

export type MigrationStep =
  | {
      readonly kind: SlotStepKind;
      readonly id: number;
      /** The other shard of the migration. */
      readonly peer: number;
      readonly slots: readonly SlotStepArgs[];
    }
  | {
      readonly kind: 'chunk';
      readonly id: number;
      readonly peer: number;
      readonly parts: readonly ChunkPart[];
    }
  | {
      readonly kind: 'checkpoints';
      readonly id: number;
      readonly peer: number;
      readonly checkpoints: readonly LeaseCheckpoint[];
    }
  | ReplayStep
  | PackedChunkStep;

export interface PackedChunkStep extends PackedChunk {
  readonly kind: 'packedChunk';
  readonly id: number;
  readonly peer: number;
}

/** Lists the slots that a step names. */
export function listStepSlots(step: MigrationStep): readonly Slot[] {
  if (step.kind === 'checkpoints') return [];
  return (carriesRecords(step) ? step.parts : step.slots).map(({ slot }) => slot);
}

export function carriesRecords(
  step: MigrationStep,
): step is Extract<MigrationStep, { parts: unknown }> {
  return step.kind === 'chunk' || step.kind === 'packedChunk' || step.kind === 'replay';
}

export function isFreeze({ kind }: MigrationStep): boolean {
  return kind === 'freeze' || kind === 'indexedFreeze';
}

/** Only the shards of a standby cluster apply these steps. */
export const standbySteps: ReadonlySet<MigrationStep['kind']> = new Set<MigrationStep['kind']>([
  'reimport',
  'replay',
  'promote',
  'unconditionalPromote',
  'promoteAtFloor',
]);

/** The steps that the source shard applies. The target applies all others. */
export const sourceSteps: ReadonlySet<MigrationStep['kind']> = new Set<MigrationStep['kind']>([
  'exportBegin',
  'freeze',
  'indexedFreeze',
  'thaw',
  'handover',
  'indexedHandover',
  'endExport',
  'collect',
]);

const kindsByCode = new Map(
  Object.entries(stepCodes).map(([kind, code]) => [code as number, kind as SlotStepKind]),
);
const removedFlag = 128;

/** Builds args whose other numbers are 0. It lists the fields, because a spread is much slower. */
export function buildStepArgs(
  slot: Slot,
  { epoch = 0, change = 0, keys = 0, checksum = 0, logTimeMs = 0 }: Partial<SlotStepArgs> = {},
): SlotStepArgs {
  return { slot, epoch, change, keys, checksum, logTimeMs };
}

/** Builds all-zero args, for a step that needs only the slot numbers. */
export function toEmptyStepArgs(slots: Iterable<Slot>): readonly SlotStepArgs[] {
  return Array.from(slots, (slot) => buildStepArgs(slot));
}

/** Returns the total size of the keys and values in the parts. */
export function countPartBytes(parts: readonly ChunkPart[]): number {
  let bytes = 0;
  for (const { records } of parts)
    for (const { key, stored } of records) bytes += key.length + (stored?.length ?? 0);
  return bytes;
}

export function encodeStep(writer: ByteWriter, step: MigrationStep): void {
  const code = getStepCode(step);
  const withPins = code === importPinsCode;
  writer.u8(code);
  writer.u64(step.id);
  writer.u32(step.peer);
  if (step.kind === 'packedChunk') {
    encodePackedChunk(writer, step);
    return;
  }
  if (step.kind === 'chunk') {
    writer.u32(step.parts.length);
    for (const part of step.parts) encodePart(writer, part);
    return;
  }
  if (step.kind === 'replay') {
    writer.u32(step.parts.length);
    for (const part of step.parts) encodeReplayPart(writer, part);
    return;
  }
  if (step.kind === 'checkpoints') {
    writer.u32(step.checkpoints.length);
    for (const checkpoint of step.checkpoints) encodeCheckpoint(writer, checkpoint);
    return;
  }
  writer.u32(step.slots.length);
  for (const args of step.slots) {
    writer.u16(args.slot);
    writer.u64(args.epoch);
    writer.u64(args.change);
    writer.u64(args.keys);
    writer.u64(args.checksum);
    writer.u64(args.logTimeMs);
    if (code === stepCodes.indexedHandover) writer.u64(args.freezeIndex ?? 0);
    if (!withPins) continue;
    writer.u16(args.lastPin ?? 0);
    encodePins(writer, args.pins ?? []);
  }
}

function getStepCode(step: MigrationStep): number {
  if (step.kind === 'chunk') return chunkCode;
  if (step.kind === 'packedChunk') return packedChunkCode;
  if (step.kind === 'checkpoints') return checkpointsCode;
  if (step.kind === 'replay') return replayCode;
  const withPins = step.kind === 'importBegin' && step.slots.some(hasPins);
  return withPins ? importPinsCode : stepCodes[step.kind];
}

function hasPins({ pins = [], lastPin = 0 }: SlotStepArgs): boolean {
  return pins.length > 0 || lastPin > 0;
}

/** Decodes a migration step. Throws RangeError for malformed bytes. */
export function decodeStep(reader: ByteReader): MigrationStep {
  const code = reader.u8();
  const [id, peer] = [reader.u64(), reader.u32()];
  if (code === chunkCode)
    return { kind: 'chunk', id, peer, parts: reader.list(() => decodePart(reader)) };
  if (code === packedChunkCode)
    return { kind: 'packedChunk', id, peer, ...decodePackedChunk(reader) };
  if (code === replayCode)
    return { kind: 'replay', id, peer, parts: reader.list(() => decodeReplayPart(reader)) };
  if (code === checkpointsCode)
    return {
      kind: 'checkpoints',
      id,
      peer,
      checkpoints: reader.list(() => decodeCheckpoint(reader)),
    };
  const kind = code === importPinsCode ? 'importBegin' : kindsByCode.get(code);
  if (kind === undefined) throw new RangeError(`migration step ${code}: use a newer program`);
  return { kind, id, peer, slots: reader.list(() => decodeStepArgs(reader, code)) };
}

function decodeStepArgs(reader: ByteReader, code: number): SlotStepArgs {
  const args = {
    slot: reader.u16() as Slot,
    epoch: reader.u64(),
    change: reader.u64(),
    keys: reader.u64(),
    checksum: reader.u64(),
    logTimeMs: reader.u64(),
  };
  if (code === stepCodes.indexedHandover) return { ...args, freezeIndex: reader.u64() };
  if (code === importPinsCode) return { ...args, lastPin: reader.u16(), pins: decodePins(reader) };
  return args;
}

function encodePart(writer: ByteWriter, { slot, progress, records }: ChunkPart): void {
  writer.u16(slot);
  if (progress.kind === 'scan') {
    writer.u8(1);
    encodeScanProgress(writer, progress);
  } else {
    writer.u8(2);
    writer.u64(progress.after);
    writer.u64(progress.through);
  }
  writer.u32(records.length);
  for (const record of records) encodeRecord(writer, record);
}

function encodeReplayPart(writer: ByteWriter, { slot, offset, change, records }: ReplayPart): void {
  writer.u16(slot);
  writer.u64(offset);
  writer.u64(change);
  writer.u32(records.length);
  for (const record of records) encodeRecord(writer, record);
}

function decodeReplayPart(reader: ByteReader): ReplayPart {
  return {
    slot: reader.u16() as Slot,
    offset: reader.u64(),
    change: reader.u64(),
    records: reader.list(() => decodeRecord(reader)),
  };
}

function encodeScanProgress(writer: ByteWriter, { after, next, end }: ScanProgress): void {
  writer.lengthPrefixed(after);
  writer.lengthPrefixed(next);
  writer.bool(end);
}

function decodeScanProgress(reader: ByteReader): ScanProgress {
  return { after: reader.lengthPrefixed(), next: reader.lengthPrefixed(), end: reader.bool() };
}

function encodePackedChunk(writer: ByteWriter, { parts, records }: PackedChunk): void {
  writer.u32(parts.length);
  for (const part of parts) {
    writer.u16(part.slot);
    encodeScanProgress(writer, part);
    writer.u32(part.length);
  }
  writer.raw(records);
}

function decodePackedChunk(reader: ByteReader): PackedChunk {
  const parts = reader.list((): PackedPart => {
    const slot = reader.u16() as Slot;
    const { after, next, end } = decodeScanProgress(reader);
    return { slot, after, next, end, length: reader.u32() };
  });
  return { parts, records: reader.raw(parts.reduce((sum, { length }) => sum + length, 0)) };
}

/** Encodes a record in the format shared by migration chunks and backups. */
export function encodeRecord(
  writer: ByteWriter,
  { kind, key, change, stored }: MigrationRecord,
): void {
  writer.u8(stored === undefined ? kind + removedFlag : kind);
  writer.u64(change);
  writer.lengthPrefixed(key);
  if (stored !== undefined) writer.lengthPrefixed(stored);
}

function decodePart(reader: ByteReader): ChunkPart {
  const slot = reader.u16() as Slot;
  return {
    slot,
    progress: decodeProgress(reader),
    records: reader.list(() => decodeRecord(reader)),
  };
}

function decodeProgress(reader: ByteReader): ChunkPart['progress'] {
  const kind = reader.u8();
  if (kind === 1) return { kind: 'scan', ...decodeScanProgress(reader) };
  if (kind !== 2) throw new RangeError(`chunk part of kind ${kind}`);
  return { kind: 'changes', after: reader.u64(), through: reader.u64() };
}

/** Decodes a record whose key and value alias the input. Throws RangeError for malformed bytes. */
export function decodeRecord(reader: ByteReader): MigrationRecord {
  const code = reader.u8();
  const removed = code >= removedFlag;
  const kind = parseRecordKind(removed ? code - removedFlag : code);
  const [change, key] = [reader.u64(), reader.lengthPrefixed()];
  return { kind, change, key, stored: removed ? undefined : reader.lengthPrefixed() };
}
