/**
 * What a shard knows of a slot besides its data: whose it is, and how far a migration of it has come.
 * Kept forever, also for a slot that has left (rule D30).
 *
 *   slot      = version u8, ownership u8, epoch u64, instance u64, change number u64, flags u8 (1
 *               expiring), keys u64, bytes u64, sum u64, ended u64, flag u8, [migration]; from version 4
 *               on also: last pin u16, pins
 *   pins      = count u16, then each: slot u16, flag u8 (1 prefix), epoch u64, change u64, key (length
 *               u32, bytes)
 *   migration = id u64, peer u32, from u64, log time u64, copied u8, through u64, buried u8, cursor
 *               (length u32, bytes)
 */
import { ByteReader, ByteWriter } from '../../bytes.js';
import type { PinRule } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';

const version = 4;
/** Version of states without pins, so that a program that knows no pins can read them. */
const pinlessVersion = 3;

/**
 * The states of a slot at one shard. Source: owned -> exporting -> frozen -> handedOver -> absent;
 * target: absent -> importing -> ready -> owned, at the next epoch. A pin, whose keys come from its hash
 * slot in the same shard and go back there: absent -> filling -> owned -> draining -> absent.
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

/** One slot's part in a migration, at the source or at the target. */
export interface SlotMigration {
  /** Id of the migration; a later one is greater. */
  readonly id: number;
  /** The shard at the other end. */
  readonly peer: number;
  /** The slot's change number when the export began: later changes are in the change index. */
  readonly from: number;
  /** The source's log time when it froze; 0 before. */
  readonly logTimeMs: number;
  /** Target: the scan has come to its end. */
  readonly copied: boolean;
  /** Target: it has every change up to this one, once the scan is at its end. */
  readonly through: number;
  /** Target: it has tombstones. */
  readonly hasTombstones: boolean;
  /** Target: where the scan continues; empty: at the beginning. */
  readonly cursor: Uint8Array;
}

/** A pin in the state of its hash slot, and in its own. */
export interface SlotPin extends PinRule {
  /**
   * Position of the hash slot when the pin began. A session that has seen the pin has seen this position too,
   * which a replica without the pin lacks (D24).
   */
  readonly epoch: number;
  readonly change: number;
}

export interface SlotState {
  readonly ownership: SlotOwnership;
  readonly epoch: number;
  /** The migration that brought the slot, 0 at first: part of the keys of its data. */
  readonly instance: number;
  /** Number of the last change to the slot's data; never goes back (rule D20). */
  readonly change: number;
  /** Something in the slot has expired or will: worth looking at after a restart. */
  readonly expiring: boolean;
  /** Values stored, expired ones not yet removed included. */
  readonly keys: number;
  /** Size of all records with their keys, as stored. Indexes do not count. */
  readonly bytes: number;
  /** Over all records: equal for equal contents (content-checksum.ts). */
  readonly checksum: number;
  /** The latest migration that ended here, however it ended; 0: none. No command of it counts any more. */
  readonly lastEndedMigration: number;
  /** The migration under way; of a slot that has left, the one that took it. */
  readonly migration: SlotMigration | undefined;
  /** Pins of a hash slot: keys that it does not own. The state of a pin has the pin itself, even if it left. */
  readonly pins: readonly SlotPin[];
  /** Latest pin that began in this hash slot, or 0. An earlier one can no longer begin (D30). */
  readonly lastPin: number;
}

/** A state that its holder may change. */
export type MutableSlotState = { -readonly [K in keyof SlotState]: SlotState[K] };

/** A slot that this shard never had. */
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

/** A slot that this shard was born with, and that was never written. */
export const bootstrapSlotState: SlotState = {
  ...absentSlotState,
  ownership: SlotOwnership.owned,
  epoch: 1,
};

/** Copies field by field: a spread takes ten times as long, and gives states of several shapes. */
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
 * Makes `state` equal to `next` if only their counts differ, as after most writes; otherwise returns false. A new state for
 * each write would live long enough to burden the garbage collector.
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

/** It reads and writes the slot: until it is frozen, the source serves. */
export function isServing({ ownership }: SlotState): boolean {
  return ownership === SlotOwnership.owned || ownership === SlotOwnership.exporting;
}

/** It is the source of a migration, before or after the handover. */
export function isExport(ownership: SlotOwnership): boolean {
  return (
    ownership === SlotOwnership.exporting ||
    ownership === SlotOwnership.frozen ||
    ownership === SlotOwnership.handedOver
  );
}

/** It is about to serve, here or at the other end: requests wait. */
export function isMoving({ ownership }: SlotState): boolean {
  return (
    ownership === SlotOwnership.frozen ||
    ownership === SlotOwnership.ready ||
    isInPinTransfer({ ownership })
  );
}

/** Keys are between a pin and its hash slot: neither serves them. */
export function isInPinTransfer({ ownership }: Pick<SlotState, 'ownership'>): boolean {
  return ownership === SlotOwnership.filling || ownership === SlotOwnership.draining;
}

/** Where a slot has gone that was here; undefined: nowhere, or it never was. */
export function findNewOwner({ ownership, migration }: SlotState): number | undefined {
  const hasLeft = ownership === SlotOwnership.handedOver || ownership === SlotOwnership.absent;
  return hasLeft ? migration?.peer : undefined;
}

const ownerships = new Set<number>(Object.values(SlotOwnership));

export function encodeSlotState(state: SlotState): Uint8Array {
  const writer = new ByteWriter();
  writeSlotState(writer, state);
  return writer.finish();
}

export function writeSlotState(writer: ByteWriter, state: SlotState): void {
  const isPinless = state.lastPin === 0 && state.pins.length === 0;
  writer.u8(isPinless ? pinlessVersion : version);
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
  if (isPinless) return;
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
    // What it is read from may be a page of the engine, or a request: longer than the state lives.
    key: Buffer.from(reader.lengthPrefixed()),
  }));
}

/** Throws RangeError for anything else: damage, or data of another version. */
export function decodeSlotState(stored: Uint8Array): SlotState {
  const reader = new ByteReader(stored);
  const state = readSlotState(reader);
  reader.expectEnd('slot state');
  return state;
}

export function readSlotState(reader: ByteReader): SlotState {
  const found = reader.u8();
  if (found !== version && found !== pinlessVersion)
    throw new RangeError(`slot state of version ${found}, this program knows ${version}`);
  const ownership = reader.u8();
  if (!ownerships.has(ownership)) throw new RangeError(`slot ownership ${ownership}`);
  return {
    // One of the numbers of SlotOwnership, as just checked.
    ownership: ownership as SlotOwnership,
    epoch: reader.u64(),
    instance: reader.u64(),
    change: reader.u64(),
    expiring: reader.bool(),
    keys: reader.u64(),
    bytes: reader.u64(),
    checksum: reader.u64(),
    lastEndedMigration: reader.u64(),
    migration: reader.bool() ? decodeMigration(reader) : undefined,
    lastPin: found === version ? reader.u16() : 0,
    pins: found === version ? decodePins(reader) : absentSlotState.pins,
  };
}

function decodeMigration(reader: ByteReader): SlotMigration {
  return {
    id: reader.u64(),
    peer: reader.u32(),
    from: reader.u64(),
    logTimeMs: reader.u64(),
    copied: reader.bool(),
    through: reader.u64(),
    hasTombstones: reader.bool(),
    cursor: reader.lengthPrefixed(),
  };
}
