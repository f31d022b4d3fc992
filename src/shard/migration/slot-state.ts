/**
 * A shard's metadata for one slot: ownership, counters and migration progress. The state is never
 * deleted, even after the slot has left, so a delayed migration step is recognized as stale.
 *
 *   slot      = version u8, ownership u8, epoch u64, instance u64, change number u64, expiring u8,
 *               keys u64, bytes u64, checksum u64, last ended migration u64, has migration u8,
 *               [migration]; since version 4 also: last pin u16, pins
 *   pins      = count u16, then each: slot u16, flag u8 (1 prefix), epoch u64, change u64,
 *               key (length u32, bytes)
 *   migration = id u64, peer u32, from u64, log time u64, copied u8, through u64,
 *               has tombstones u8, cursor (length u32, bytes);
 *               in version 5 also: replay id u64, replay offset u64;
 *               in version 6 also: freeze index u64
 */
import { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import type { PinRule } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';

/** This version adds the log index of a freeze. It is written only while a migration's source stores that index. */
const versionWithFreezeIndex = 6;
/** Only the slots of a standby are written in this version, which adds the replay cursor. */
const versionWithReplay = 5;
const versionWithPins = 4;
/** States without pins are written in this version, so that binaries without pins can read them. */
const versionWithoutPins = 3;

/**
 * The ownership state machine of a slot on one shard.
 * - Migration source: owned -> exporting -> frozen -> handedOver -> absent.
 * - Migration target: absent -> importing -> ready -> owned, at the next epoch.
 * - Pin, filled from its hash slot and drained back into it: absent -> filling -> owned -> draining
 *   -> absent.
 */
export const SlotOwnership = {
  absent: 0,
  owned: 1,
  exporting: 2,
  frozen: 3,
  handedOver: 4,
  importing: 5,
  ready: 6,
  filling: 7,
  draining: 8,
} as const;
export type SlotOwnership = (typeof SlotOwnership)[keyof typeof SlotOwnership];

/** The progress of one slot's migration, on the source or on the target. */
export interface SlotMigration {
  /** The migration id. Later migrations have higher ids. */
  readonly id: number;
  /** The other shard of the migration. */
  readonly peer: number;
  /** The slot's change number when the export began. Later changes are in the change index. */
  readonly from: number;
  /** The source's log time at the freeze, or 0 before the freeze. */
  readonly logTimeMs: number;
  /** On the target, whether the initial scan is complete. */
  readonly copied: boolean;
  /** On the target, the change number up to which the copy is complete, once `copied` is true. */
  readonly through: number;
  /** On the target, whether the import has written tombstones. */
  readonly hasTombstones: boolean;
  /** On the target, the position where the scan continues. Empty at the start. */
  readonly cursor: Uint8Array;
  /** On a standby cluster, this cursor records how much of a restore point the slot has applied. */
  readonly replay?: ReplayCursor;
  /** On the source, the log index of the last `indexedFreeze`. A thaw or the handover removes it. */
  readonly freezeIndex?: number;
}

export interface ReplayCursor {
  /** This id identifies the restore point or backup to which the last `replay` step belongs. */
  readonly id: number;
  /** The slot has applied this many records of the `replay` steps with this id. */
  readonly offset: number;
}

/**
 * Describes a pin: a key or prefix that was split off its hash slot into a slot of its own. It is
 * stored in the state of both slots.
 */
export interface SlotPin extends PinRule {
  /**
   * `epoch` and `change` are those of the hash slot when the pin was created. A client that has
   * used the pin demands at least these values, so it never reads from a replica that does not know
   * the pin yet.
   */
  readonly epoch: number;
  readonly change: number;
}

export interface SlotState {
  readonly ownership: SlotOwnership;
  /** The ownership epoch, which increases each time the slot moves to another shard. */
  readonly epoch: number;
  /**
   * Distinguishes successive copies of the slot on this shard, as part of its engine keys. It is
   * the id of the migration that brought the slot here, or 0 for an initial slot.
   */
  readonly instance: number;
  /** The number of the last change to the slot's data. It never decreases. */
  readonly change: number;
  /** Whether the slot may have expiry entries, so that its index must be read after a restart. */
  readonly expiring: boolean;
  /** The number of stored keys, including expired keys that are not yet removed. */
  readonly keys: number;
  /** The stored size of all records and their keys, excluding indexes. */
  readonly bytes: number;
  /** The order-independent checksum of all records (see content-checksum.ts). */
  readonly checksum: number;
  /**
   * The id of the last migration that completed or aborted here, or 0. Its steps are now ignored.
   */
  readonly lastEndedMigration: number;
  /** The migration in progress or, for a slot that has left, the migration that moved it. */
  readonly migration: SlotMigration | undefined;
  /**
   * For a hash slot, the pins (separate slots for hot keys) split off from it. For a pin, only its
   * own description, which stays after the pin has left this shard.
   */
  readonly pins: readonly SlotPin[];
  /**
   * The slot number of the latest pin split off this hash slot, or 0. A delayed step that would
   * create an earlier pin is ignored.
   */
  readonly lastPin: number;
}

/** A slot state with writable fields. */
export type MutableSlotState = { -readonly [K in keyof SlotState]: SlotState[K] };

/** The state of a slot that this shard has never held. */
export const absentSlotState: SlotState = {
  ownership: SlotOwnership.absent,
  epoch: 0,
  instance: 0,
  change: 0,
  expiring: false,
  keys: 0,
  bytes: 0,
  checksum: 0,
  lastEndedMigration: 0,
  migration: undefined,
  lastPin: 0,
  pins: [],
};

/** The state of a slot that was assigned at bootstrap and has never been written. */
export const bootstrapSlotState: SlotState = {
  ...absentSlotState,
  ownership: SlotOwnership.owned,
  epoch: 1,
};

/** Copies a state field by field. A spread is ten times slower and yields several object shapes. */
export function copySlotState(state: SlotState): SlotState {
  const { ownership, epoch, instance, change, expiring, keys, bytes, checksum } = state;
  const { lastEndedMigration, migration, pins, lastPin } = state;
  return {
    ownership,
    epoch,
    instance,
    change,
    expiring,
    keys,
    bytes,
    checksum,
    lastEndedMigration,
    migration,
    lastPin,
    pins,
  };
}

/**
 * Updates `state` in place and returns true if `next` differs only in its counters, as after most
 * writes. A new state object per write would live long enough to burden the garbage collector.
 */
export function tryUpdateCounters(state: MutableSlotState, next: SlotState): boolean {
  const differsOnlyInCounters =
    state.ownership === next.ownership &&
    state.epoch === next.epoch &&
    state.instance === next.instance &&
    state.expiring === next.expiring &&
    state.lastEndedMigration === next.lastEndedMigration &&
    state.migration === next.migration &&
    state.pins === next.pins &&
    state.lastPin === next.lastPin;
  if (!differsOnlyInCounters) return false;
  state.change = next.change;
  state.keys = next.keys;
  state.bytes = next.bytes;
  state.checksum = next.checksum;
  return true;
}

/** Returns whether this shard serves the slot. A migration source serves until the freeze. */
export function isServing({ ownership }: SlotState): boolean {
  return ownership === SlotOwnership.owned || ownership === SlotOwnership.exporting;
}

/** Returns whether this shard is the source of a migration, before or after the handover. */
export function isMigrationSource(ownership: SlotOwnership): boolean {
  return (
    ownership === SlotOwnership.exporting ||
    ownership === SlotOwnership.frozen ||
    ownership === SlotOwnership.handedOver
  );
}

/**
 * Returns whether the slot is briefly unavailable while it changes owner, so requests must wait.
 */
export function isMoving({ ownership }: SlotState): boolean {
  return (
    ownership === SlotOwnership.frozen ||
    ownership === SlotOwnership.ready ||
    isInPinTransfer({ ownership })
  );
}

/** Returns whether keys are moving between this pin and its hash slot, so neither serves them. */
export function isInPinTransfer({ ownership }: Pick<SlotState, 'ownership'>): boolean {
  return ownership === SlotOwnership.filling || ownership === SlotOwnership.draining;
}

/** Returns the shard that the slot migrated to, or undefined if it has not left this shard. */
export function findNewOwner({ ownership, migration }: SlotState): number | undefined {
  const hasLeft = ownership === SlotOwnership.handedOver || ownership === SlotOwnership.absent;
  return hasLeft ? migration?.peer : undefined;
}

/**
 * Returns whether the target has applied changes of the source. Until then, its copy holds only the
 * scanned records before the cursor.
 */
export function hasImportedChanges({ from, through }: SlotMigration): boolean {
  return through > from;
}

type SlotTotals = Pick<SlotState, 'keys' | 'checksum'>;

/** Returns whether two copies of a slot have the same key count and checksum. */
export function hasSameTotals(a: SlotTotals, b: SlotTotals): boolean {
  return a.keys === b.keys && a.checksum === b.checksum;
}

const validOwnershipCodes = new Set<number>(Object.values(SlotOwnership));

export function encodeSlotState(state: SlotState): Uint8Array {
  const writer = new ByteWriter();
  writeSlotState(writer, state);
  return writer.finish();
}

function chooseFormatVersion({ migration, lastPin, pins }: SlotState): number {
  if (migration?.freezeIndex !== undefined) return versionWithFreezeIndex;
  if (migration?.replay !== undefined) return versionWithReplay;
  return lastPin === 0 && pins.length === 0 ? versionWithoutPins : versionWithPins;
}

export function writeSlotState(writer: ByteWriter, state: SlotState): void {
  const version = chooseFormatVersion(state);
  writer.u8(version);
  writer.u8(state.ownership);
  writer.u64(state.epoch);
  writer.u64(state.instance);
  writer.u64(state.change);
  writer.bool(state.expiring);
  writer.u64(state.keys);
  writer.u64(state.bytes);
  writer.u64(state.checksum);
  writer.u64(state.lastEndedMigration);
  const { migration } = state;
  writer.bool(migration !== undefined);
  if (migration !== undefined) encodeMigration(writer, migration);
  if (version === versionWithoutPins) return;
  writer.u16(state.lastPin);
  encodePins(writer, state.pins);
}

function encodeMigration(writer: ByteWriter, migration: SlotMigration): void {
  writer.u64(migration.id);
  writer.u32(migration.peer);
  writer.u64(migration.from);
  writer.u64(migration.logTimeMs);
  writer.bool(migration.copied);
  writer.u64(migration.through);
  writer.bool(migration.hasTombstones);
  writer.lengthPrefixed(migration.cursor);
  if (migration.freezeIndex !== undefined) writer.u64(migration.freezeIndex);
  if (migration.replay === undefined) return;
  writer.u64(migration.replay.id);
  writer.u64(migration.replay.offset);
}

export function encodePins(writer: ByteWriter, pins: readonly SlotPin[]): void {
  writer.u16(pins.length);
  for (const { slot, isPrefix, epoch, change, key } of pins) {
    writer.u16(slot);
    writer.bool(isPrefix);
    writer.u64(epoch);
    writer.u64(change);
    writer.lengthPrefixed(key);
  }
}

export function decodePins(reader: ByteReader): readonly SlotPin[] {
  return Array.from({ length: reader.u16() }, () => ({
    slot: reader.u16() as Slot,
    isPrefix: reader.bool(),
    epoch: reader.u64(),
    change: reader.u64(),
    // Copy the key, so that the state does not retain an engine page or a request buffer.
    key: Buffer.from(reader.lengthPrefixed()),
  }));
}

/** Decodes a slot state. Throws RangeError for corrupt data or an unknown version. */
export function decodeSlotState(stored: Uint8Array): SlotState {
  const reader = new ByteReader(stored);
  const state = readSlotState(reader);
  reader.expectEnd('slot state');
  return state;
}

export function readSlotState(reader: ByteReader): SlotState {
  const found = reader.u8();
  if (found < versionWithoutPins || found > versionWithFreezeIndex)
    throw new RangeError(
      `slot state of version ${found}, this program knows ${versionWithFreezeIndex}`,
    );
  const ownership = reader.u8();
  if (!validOwnershipCodes.has(ownership)) throw new RangeError(`slot ownership ${ownership}`);
  return {
    // The cast is safe because the value was validated above.
    ownership: ownership as SlotOwnership,
    epoch: reader.u64(),
    instance: reader.u64(),
    change: reader.u64(),
    expiring: reader.bool(),
    keys: reader.u64(),
    bytes: reader.u64(),
    checksum: reader.u64(),
    lastEndedMigration: reader.u64(),
    migration: reader.bool() ? decodeMigration(reader, found) : undefined,
    lastPin: found >= versionWithPins ? reader.u16() : 0,
    pins: found >= versionWithPins ? decodePins(reader) : absentSlotState.pins,
  };
}

function decodeMigration(reader: ByteReader, version: number): SlotMigration {
  return {
    id: reader.u64(),
    peer: reader.u32(),
    from: reader.u64(),
    logTimeMs: reader.u64(),
    copied: reader.bool(),
    through: reader.u64(),
    hasTombstones: reader.bool(),
    cursor: reader.lengthPrefixed(),
    ...(version === versionWithReplay && { replay: { id: reader.u64(), offset: reader.u64() } }),
    ...(version === versionWithFreezeIndex && { freezeIndex: reader.u64() }),
  };
}

export function createMigrationState(
  { id, peer }: Pick<SlotMigration, 'id' | 'peer'>,
  change: number,
): SlotMigration {
  return {
    id,
    peer,
    from: change,
    logTimeMs: 0,
    copied: false,
    through: change,
    hasTombstones: false,
    cursor: new Uint8Array(),
  };
}
