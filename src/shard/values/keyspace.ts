/**
 * The keys of one slot as a command sees them and changes them. It belongs to one piece of work: what has changed in it
 * is read off at the end.
 */
import { MiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { newCollection } from './collections.js';
import { toMapKey } from './packed.js';
import {
  getValueType,
  type Collection,
  type CollectionType,
  type Value,
  type Values,
  type ValueType,
} from './value.js';

/** The key holds a value of another type than the command works on. */
export class WrongTypeError extends Error {
  override readonly name = 'WrongType';

  constructor() {
    super('WRONGTYPE Operation against a key holding the wrong kind of value');
  }
}

/** A value with the moment of its expiry in ms since 1970; 0: it stays. */
export interface KeyEntry {
  readonly value: Value;
  readonly expiresAtMs: number;
  /** Number of its last change before this work. Undefined: the work has stored it. */
  readonly revision?: number;
}

/** What became of a key. */
export type KeyChange =
  | { readonly kind: 'store'; readonly key: Uint8Array; readonly entry: KeyEntry }
  | { readonly kind: 'expiry'; readonly key: Uint8Array; readonly expiresAtMs: number }
  /** `isTransient`: the work has also created the value. */
  | { readonly kind: 'remove'; readonly key: Uint8Array; readonly isTransient: boolean };

interface KeyState {
  readonly key: Uint8Array;
  /** As it was found; undefined: there was no value. */
  readonly before: KeyEntry | undefined;
  /** Changes of the collection when it was found. */
  readonly changesBefore: number;
  /** The revision of a value that is still stored but has expired, or 0. */
  readonly expiredRevision: number;
  entry: KeyEntry | undefined;
  /** It had a value before `held`. */
  hadValue: boolean;
  /** The work has asked for it. */
  isTouched: boolean;
}

/** Short commands can make large values. This limits those that one piece of work has stored and not replaced. */
const storedBytesMax = 128 * MiB;
/** This limit includes the replaced ones: each took time to copy, and a reply may still refer to it. */
const copiedBytesMax = 512 * MiB;
/** No further work shares a keyspace in which so much was stored. */
const sharedBytesMax = 32 * MiB;

export interface KeyspaceOptions {
  /** Wall-clock time: expiry counts against it. */
  readonly nowMs: number;
  /** Keys that the work has named. Others must not be asked for. */
  readonly found: Iterable<
    readonly [key: Uint8Array, held: KeyEntry | undefined, expiredRevision?: number | undefined]
  >;
  /** A number from 0 to below 1. */
  readonly random: () => number;
  /** Undefined: nothing is read later. */
  readonly readBudget?: ReadBudget | undefined;
  /** Undefined: the keys belong to no slot. */
  readonly history?: SlotHistory | undefined;
}

/** What the work on a keyspace reads of large collections. */
export interface ReadBudget {
  /** Another piece of work begins. */
  beginJob(): void;
  /** It is enough for all that share the keyspace. */
  readonly isExhausted: boolean;
}

/** What a replica knows of the values that a slot has lost. */
export interface SlotHistory {
  /** The position of the slot before its values were read. Every replica understands it. */
  position(): string;
  /** True also when it is not known. `storedRevision` is that of an expired value that is still stored, or 0. */
  hadValueSince(position: string, key: Uint8Array, storedRevision: number): boolean;
}

export class Keyspace {
  /** The work has asked for the time or for an expiry, which only the leader can tell. */
  hasUsedTime = false;
  private readonly timeMs: number;
  readonly random: () => number;
  private readonly readBudget: ReadBudget | undefined;
  private readonly history: SlotHistory | undefined;
  private readonly keyStates = new Map<string, KeyState>();
  /** The sizes of the values that the current piece of work has stored. */
  private readonly stored = new Map<KeyState, number>();
  private storedBytes = 0;
  private copiedBytes = 0;
  private sharedBytes = 0;

  constructor({ nowMs, found, random, readBudget, history }: KeyspaceOptions) {
    this.history = history;
    this.timeMs = nowMs;
    this.random = random;
    this.readBudget = readBudget;
    for (const [key, entry, expiredRevision = 0] of found) {
      const changesBefore = entry === undefined ? 0 : getChangeCount(entry.value);
      this.keyStates.set(toMapKey(key), {
        key,
        before: entry,
        changesBefore,
        expiredRevision,
        entry,
        hadValue: false,
        isTouched: false,
      });
    }
  }

  get nowMs(): number {
    this.hasUsedTime = true;
    return this.timeMs;
  }

  /** Called before each piece of work that shares the keyspace. */
  beginJob(): void {
    this.readBudget?.beginJob();
    if (this.stored.size > 0) this.stored.clear();
    this.storedBytes = 0;
    this.copiedBytes = 0;
  }

  /** So much was read or stored that further work should get a keyspace of its own. */
  get isFull(): boolean {
    return this.readBudget?.isExhausted === true || this.sharedBytes >= sharedBytesMax;
  }

  /** Counts the changes to the collections of these keys. */
  countChanges(keys: readonly Uint8Array[]): number {
    let changes = 0;
    for (const key of keys) {
      const value = this.keyStates.get(toMapKey(key))?.entry?.value;
      if (value !== undefined) changes += getChangeCount(value);
    }
    return changes;
  }

  /** The value of a key, whatever its type. A collection that has become empty is gone. */
  get(key: Uint8Array): Value | undefined {
    const { entry } = this.touchKey(key);
    if (entry === undefined || isEmpty(entry.value)) return undefined;
    return entry.value;
  }

  /** The value of a key. Throws WrongType. */
  find<T extends ValueType>(key: Uint8Array, type: T): Values[T] | undefined {
    const value = this.get(key);
    if (value === undefined) return undefined;
    if (getValueType(value) !== type) throw new WrongTypeError();
    // Its type was looked at.
    return value as Values[T];
  }

  /** The collection of a key, to be changed; a new one where there is none. Throws WrongType. */
  getOrCreate<T extends CollectionType>(key: Uint8Array, type: T): Values[T] {
    const known = this.find(key, type);
    if (known !== undefined) return known;
    const value = newCollection(type);
    this.set(key, value);
    return value;
  }

  /** Replaces whatever the key held, and its expiry. */
  set(key: Uint8Array, value: Value, expiresAtMs = 0): void {
    const touchKey = this.touchKey(key);
    const bytes = bytesInMemory(value);
    this.storedBytes += bytes - (this.stored.get(touchKey) ?? 0);
    this.stored.set(touchKey, bytes);
    this.copiedBytes += bytes;
    this.sharedBytes += bytes;
    if (this.storedBytes > storedBytesMax)
      throw storedTooLargeError(this.storedBytes, storedBytesMax);
    if (this.copiedBytes > copiedBytesMax)
      throw storedTooLargeError(this.copiedBytes, copiedBytesMax);
    touchKey.entry = { value, expiresAtMs: clampExpiry(expiresAtMs) };
  }

  /** Returns whether there was a value. */
  delete(key: Uint8Array): boolean {
    const existed = this.get(key) !== undefined;
    this.touchKey(key).entry = undefined;
    return existed;
  }

  /** Number of the last change of a key; 0: there is no value; -1: it has changed here, and has no number yet. */
  getRevision(key: Uint8Array): number {
    const touchKey = this.touchKey(key);
    return computeChange(touchKey) === undefined ? (touchKey.before?.revision ?? 0) : -1;
  }

  /** The position of the slot, for a later `hadValueSince`. */
  get position(): string | undefined {
    return this.history?.position();
  }

  /** Tells whether a key without a value may have had one since that position. */
  hadValueSince(position: string, key: Uint8Array): boolean {
    return this.history?.hadValueSince(position, key, this.touchKey(key).expiredRevision) ?? true;
  }

  /** When the key expires, in ms since 1970; 0: it does not, or there is none. */
  getExpiry(key: Uint8Array): number {
    const expiresAtMs =
      this.get(key) === undefined ? 0 : (this.touchKey(key).entry?.expiresAtMs ?? 0);
    this.hasUsedTime ||= expiresAtMs !== 0;
    return expiresAtMs;
  }

  /** A moment that has passed deletes the key. 0: the key stays. */
  setExpiry(key: Uint8Array, expiresAtMs: number): void {
    const touchKey = this.touchKey(key);
    if (touchKey.entry === undefined) return;
    const hasExpired = expiresAtMs !== 0 && expiresAtMs <= this.nowMs;
    touchKey.entry = hasExpired
      ? undefined
      : { ...touchKey.entry, expiresAtMs: clampExpiry(expiresAtMs) };
  }

  /** Bytes of the longest string that the work has stored; 0: none. */
  findLongestStringBytes(): number {
    let bytes = 0;
    for (const change of this.changes())
      if (change.kind === 'store' && Buffer.isBuffer(change.entry.value))
        bytes = Math.max(bytes, change.entry.value.byteLength);
    return bytes;
  }

  /** What the work has changed, key by key. */
  *changes(): Generator<KeyChange> {
    for (const touchKey of this.keyStates.values()) {
      const change = computeChange(touchKey);
      if (change !== undefined) yield change;
    }
  }

  /** Tells whether the work has read or changed a key. */
  hasTouched(key: Uint8Array): boolean {
    return this.keyStates.get(toMapKey(key))?.isTouched === true;
  }

  /** Tells whether the work may ask for these keys. */
  hasAll(keys: readonly Uint8Array[]): boolean {
    return keys.every((key) => this.keyStates.has(toMapKey(key)));
  }

  private touchKey(key: Uint8Array): KeyState {
    const touchKey = this.keyStates.get(toMapKey(key));
    if (touchKey === undefined)
      throw new RangeError('a key was asked for that the command did not name');
    touchKey.isTouched = true;
    touchKey.hadValue ||= hasBeenFilled(touchKey.entry);
    return touchKey;
  }
}

function computeChange({
  key,
  before,
  changesBefore,
  entry,
  hadValue,
}: KeyState): KeyChange | undefined {
  if (entry === undefined || isEmpty(entry.value)) {
    const isTransient = before === undefined;
    return hadValue || hasBeenFilled(entry) ? { kind: 'remove', key, isTransient } : undefined;
  }
  if (before?.value !== entry.value || getChangeCount(entry.value) !== changesBefore)
    return { kind: 'store', key, entry };
  if (before.expiresAtMs === entry.expiresAtMs) return undefined;
  return { kind: 'expiry', key, expiresAtMs: entry.expiresAtMs };
}

/** False for a collection that a command has opened and left empty. */
function hasBeenFilled(entry: KeyEntry | undefined): boolean {
  return entry !== undefined && (!isEmpty(entry.value) || getChangeCount(entry.value) > 0);
}

/** Further away there are no exact numbers. */
function clampExpiry(expiresAtMs: number): number {
  return Math.min(expiresAtMs, Number.MAX_SAFE_INTEGER);
}

function storedTooLargeError(size: number, limit: number): KvError {
  return new KvError(
    `the values that are stored together have ${size} bytes, the limit is ${limit}: store fewer at once`,
    { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit, size },
  );
}

function bytesInMemory(value: Value): number {
  return Buffer.isBuffer(value) || value.stored === undefined ? value.byteLength : 0;
}

function getChangeCount(value: Value): number {
  return Buffer.isBuffer(value) ? 0 : value.changes;
}

function isEmpty(value: Value): boolean {
  return !Buffer.isBuffer(value) && (value satisfies Collection).size === 0;
}
