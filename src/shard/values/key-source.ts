/** The interface through which a keyspace reads the keys that its jobs did not declare. */
import type { Slot } from '../../slots/slot.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import type { Value, ValueType } from './value.js';

/** Identifies a lease by the key of its record and the revision of its grant. */
export interface LeaseId {
  readonly key: Uint8Array;
  readonly revision: number;
}

/** A value with its expiry time in Unix ms, or 0 if it never expires. */
export interface KeyEntry {
  readonly value: Value;
  readonly expiresAtMs: number;
  /** The key's revision when it was loaded, or undefined if the job stored this value. */
  readonly revision?: number;
  /** True if the key holds a lease. `value` is then empty, and commands never see it. */
  readonly isLease?: boolean;
  /** The lease to which a string is attached. */
  readonly lease?: LeaseId | undefined;
}

/** A key with its entry, and with the revision of an expired value that is still stored. */
export type FoundKey = readonly [
  key: Uint8Array,
  held: KeyEntry | undefined,
  expiredRevision?: number | undefined,
];

export interface ScannedKey {
  readonly key: Uint8Array;
  readonly type: ValueType | 'lease';
}

export interface KeyPage {
  /** The keys in byte order. A page may be empty although more follow. */
  readonly keys: readonly ScannedKey[];
  /**
   * The last key that the page covers, or undefined if it covers all remaining keys. In database 0,
   * whose keys are ordered by hash slot first, this is the scan cursor of the next page instead.
   */
  readonly last: Uint8Array | undefined;
}

export interface KeyPageRange {
  /** Confines a listing of database 0 to this hash slot, in which `after` must lie. */
  readonly slot?: Slot | undefined;
  /** True if a listing of database 0 must be isolated from other clients. One of a single slot always is. */
  readonly isIsolated?: boolean | undefined;
  readonly prefix: Uint8Array;
  /** The `last` of the previous page, or undefined for the first page. */
  readonly after: Uint8Array | undefined;
  readonly lengthMax: number;
}

/** Reads one slot as it was at one moment. Its methods throw KvError if a job reads too much. */
export interface KeySource {
  isInSlot(key: Uint8Array): boolean;
  /** Reads a key of the slot. Returns a promise only to wait for a slow disk or to yield. */
  load(key: Uint8Array): Awaitable<FoundKey>;
  scan(range: KeyPageRange): Promise<KeyPage>;
}

/** Thrown when a job asks for a key of another slot. */
export class OutsideSlotError extends Error {
  override readonly name = 'OutsideSlot';
  readonly key: Uint8Array;

  constructor(key: Uint8Array) {
    super('the key is in another slot');
    this.key = key;
  }
}

/** Thrown when a job without keys asks for its first key. The job must start again in its slot. */
export class SlotNeededError extends Error {
  override readonly name = 'SlotNeeded';
  readonly key: Uint8Array;

  constructor(key: Uint8Array) {
    super('the job has no slot yet');
    this.key = key;
  }
}
