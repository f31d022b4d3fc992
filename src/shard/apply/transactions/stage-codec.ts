/**
 * Binary encoding of the commands of staged rounds. Rounds, parts and
 * lists are as in part-codec.ts.
 *
 *   stage (16)        = round, number u32, step
 *   decide (17)       = round, list of participants u64
 *   finish piece (18) = round, committed u8
 *   step = kind u8: lock (1) list of (slot u16, change number u64, last pin u64), list of hashes u32
 *                   time (2) log time u64
 *                   piece (3) is last u8, list of parts, list of collection ids
 *                   bulk piece (4) the fields of a piece, slot u16, packed (new-elements.ts)
 */
import type { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import { toSlotOrPin } from '../../../slots/slot.js';
import { checkNewElements } from './new-elements.js';
import {
  readFinish,
  readParts,
  readRoundId,
  readShards,
  writeParts,
  writeRoundId,
} from './part-codec.js';
import type { Stage, StagedCommand, StageStep } from './stage.js';

const stepCodes = { lock: 1, time: 2, piece: 3, bulkPiece: 4 } as const;

export function decodeStagedCommand(
  reader: ByteReader,
  kind: StagedCommand['kind'],
): StagedCommand {
  const from = reader.position;
  switch (kind) {
    case 'stage':
      return { kind, stage: readStage(reader), encoded: reader.bytesSince(from) };
    case 'decide':
      return { kind, decide: { round: readRoundId(reader), participants: readShards(reader) } };
    case 'finishPiece':
      return { kind, finish: readFinish(reader) };
  }
}

/** Throws RangeError for parts that no replica could apply. */
export function writeStage(writer: ByteWriter, { round, number, step }: Stage): void {
  writeRoundId(writer, round);
  writer.u32(number);
  const newElements = step.kind === 'piece' ? step.piece.newElements : undefined;
  writer.u8(stepCodes[newElements === undefined ? step.kind : 'bulkPiece']);
  switch (step.kind) {
    case 'lock':
      writer.u32(step.slots.length);
      for (const { slot, change, lastPin } of step.slots) {
        writer.u16(slot);
        writer.u64(change);
        writer.u64(lastPin);
      }
      writer.u32(step.footprint.length);
      for (const hash of step.footprint) writer.u32(hash);
      break;
    case 'time':
      writer.u64(step.logTimeMs);
      break;
    case 'piece':
      writer.bool(step.isLast);
      writeParts(writer, step.piece.parts);
      writer.u32(step.piece.keptCollections.length);
      for (const id of step.piece.keptCollections) writer.lengthPrefixed(id);
      if (newElements === undefined) break;
      checkNewElements(newElements);
      writer.u16(newElements.slot);
      writer.lengthPrefixed(newElements.packed);
  }
}

export function readStage(reader: ByteReader): Stage {
  return { round: readRoundId(reader), number: reader.u32(), step: readStep(reader) };
}

function readStep(reader: ByteReader): StageStep {
  const code = reader.u8();
  switch (code) {
    case stepCodes.lock: {
      const slots = reader.list(() => ({
        slot: toSlotOrPin(reader.u16()),
        change: reader.u64(),
        lastPin: reader.u64(),
      }));
      return { kind: 'lock', slots, footprint: reader.list(() => reader.u32()) };
    }
    case stepCodes.time:
      return { kind: 'time', logTimeMs: reader.u64() };
    case stepCodes.piece:
    case stepCodes.bulkPiece: {
      const [isLast, parts] = [reader.bool(), readParts(reader)];
      const keptCollections = reader.list(() => reader.lengthPrefixed());
      const piece = { parts, keptCollections };
      if (code === stepCodes.piece) return { kind: 'piece', isLast, piece };
      const newElements = { slot: toSlotOrPin(reader.u16()), packed: reader.lengthPrefixed() };
      return { kind: 'piece', isLast, piece: { ...piece, newElements } };
    }
    default:
      throw new RangeError(`stage step ${code}: use a newer program`);
  }
}
