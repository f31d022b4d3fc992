/**
 * The log commands that move keys from a hash slot into a pin (pin, carry, pinned) and back (unpin,
 * carry, unpinned), within one shard. Like a migration step, each is valid in one state and is
 * otherwise a no-op.
 *
 *   step = kind u8, pin u16, then
 *          pin (1): migration u64, flag u8 (1 prefix), key
 *          pinned (2): migration u64
 *          unpin (3), unpinned (4): hash slot u16
 *          carry (5): hash slot u16, flag u8 (1 unpinning), instance u64, after, next, end u8,
 *                     count u32, then each record: kind u8 (KeyKind), key
 *   after, next, key = length u32, bytes
 */
import type { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import type { Slot } from '../../slots/slot.js';
import { parseRecordKind, type RecordKind } from './change-index.js';

/** Identifies a record to move. Its content is read when the step is applied. */
export interface TransferredRecord {
  readonly kind: RecordKind;
  readonly key: Uint8Array;
}

export type PinStep =
  /**
   * Creates the pin, a slot of its own for the keys that match the step's rule. Its records are
   * stored under `id`, and the hash slot stops serving the matching keys.
   */
  | {
      readonly kind: 'pin';
      readonly pin: Slot;
      readonly id: number;
      readonly isPrefix: boolean;
      readonly key: Uint8Array;
    }
  /** Makes the pin serve its keys, once all records have moved. */
  | { readonly kind: 'pinned'; readonly pin: Slot; readonly id: number }
  /** Makes the pin stop serving, so that its records can move back. */
  | { readonly kind: 'unpin'; readonly pin: Slot; readonly hashSlot: Slot }
  /** Removes the pin once all records have moved back. The hash slot serves these keys again. */
  | { readonly kind: 'unpinned'; readonly pin: Slot; readonly hashSlot: Slot }
  | PinTransfer;

/**
 * Moves the next batch of records from a hash slot into its pin (a separate slot for hot keys), or
 * back.
 */
export interface PinTransfer {
  readonly kind: 'carry';
  readonly pin: Slot;
  readonly hashSlot: Slot;
  /** True if the records move from the pin back to the hash slot. */
  readonly isUnpinning: boolean;
  /** The pin's instance number, which is part of the engine keys of its records. */
  readonly instance: number;
  /** The cursor where the previous step ended (empty at the start). This step ends at `next`. */
  readonly after: Uint8Array;
  readonly next: Uint8Array;
  /** True if this step moves the last records. */
  readonly end: boolean;
  readonly records: readonly TransferredRecord[];
}

const pinStepCodes = { pin: 1, pinned: 2, unpin: 3, unpinned: 4, carry: 5 } as const;

export function encodePinStep(writer: ByteWriter, step: PinStep): void {
  writer.u8(pinStepCodes[step.kind]);
  writer.u16(step.pin);
  switch (step.kind) {
    case 'pin':
      writer.u64(step.id);
      writer.bool(step.isPrefix);
      writer.lengthPrefixed(step.key);
      break;
    case 'pinned':
      writer.u64(step.id);
      break;
    case 'unpin':
    case 'unpinned':
      writer.u16(step.hashSlot);
      break;
    case 'carry':
      encodeTransfer(writer, step);
  }
}

function encodeTransfer(writer: ByteWriter, step: PinTransfer): void {
  writer.u16(step.hashSlot);
  writer.bool(step.isUnpinning);
  writer.u64(step.instance);
  writer.lengthPrefixed(step.after);
  writer.lengthPrefixed(step.next);
  writer.bool(step.end);
  writer.u32(step.records.length);
  for (const { kind, key } of step.records) {
    writer.u8(kind);
    writer.lengthPrefixed(key);
  }
}

/** Decodes a pin step. Throws RangeError for malformed bytes. */
export function decodePinStep(reader: ByteReader): PinStep {
  const code = reader.u8();
  const pin = reader.u16() as Slot;
  switch (code) {
    case pinStepCodes.pin:
      return {
        kind: 'pin',
        pin,
        id: reader.u64(),
        isPrefix: reader.bool(),
        key: Buffer.from(reader.lengthPrefixed()),
      };
    case pinStepCodes.pinned:
      return { kind: 'pinned', pin, id: reader.u64() };
    case pinStepCodes.unpin:
      return { kind: 'unpin', pin, hashSlot: reader.u16() as Slot };
    case pinStepCodes.unpinned:
      return { kind: 'unpinned', pin, hashSlot: reader.u16() as Slot };
    case pinStepCodes.carry:
      return decodeTransfer(reader, pin);
    default:
      throw new RangeError(`pin step ${code}: use a newer program`);
  }
}

function decodeTransfer(reader: ByteReader, pin: Slot): PinTransfer {
  return {
    kind: 'carry',
    pin,
    hashSlot: reader.u16() as Slot,
    isUnpinning: reader.bool(),
    instance: reader.u64(),
    after: Buffer.from(reader.lengthPrefixed()),
    next: Buffer.from(reader.lengthPrefixed()),
    end: reader.bool(),
    records: reader.list(() => ({
      kind: parseRecordKind(reader.u8()),
      key: reader.lengthPrefixed(),
    })),
  };
}
