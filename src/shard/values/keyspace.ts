/**
 * The keys of one slot as a command sees them and changes them. It belongs to one piece of work: what has changed in it
 * is read off at the end.
 */
import { MiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { newCollection } from './collections.js';
import { nameOf } from './packed.js';
import {
  typeOf,
  type Collection,
  type CollectionType,
  type Value,
  type Values,
  type ValueType,
} from './value.js';

/** The key holds a value of another type than the command works on. */
export class WrongType extends Error {
  override readonly name = 'WrongType';

  constructor() {
    super('WRONGTYPE Operation against a key holding the wrong kind of value');
  }
}

/** A value with the moment of its expiry in ms since 1970; 0: it stays. */
export interface Held {
  readonly value: Value;
  readonly expiresAtMs: number;
  /** Number of its last change before this work. Undefined: the work has stored it. */
  readonly revision?: number;
}

/** What became of a key. */
export type KeyChange =
  | { readonly kind: 'store'; readonly key: Uint8Array; readonly held: Held }
  | { readonly kind: 'expiry'; readonly key: Uint8Array; readonly expiresAtMs: number }
  /** `isTransient`: the work has also created the value. */
  | { readonly kind: 'remove'; readonly key: Uint8Array; readonly isTransient: boolean };

interface Place {
  readonly key: Uint8Array;
  /** As it was found; undefined: there was no value. */
  readonly before: Held | undefined;
  /** Changes of the collection when it was found. */
  readonly changesBefore: number;
  /** The revision of a value that is still stored but has expired, or 0. */
  readonly expiredRevision: number;
  held: Held | undefined;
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
    readonly [key: Uint8Array, held: Held | undefined, expiredRevision?: number | undefined]
  >;
  /** A number from 0 to below 1. */
  readonly random: () => number;
  /** Undefined: nothing is read later. */
  readonly reading?: Reading | undefined;
  /** Undefined: the keys belong to no slot. */
  readonly history?: SlotHistory | undefined;
}

/** What the work on a keyspace reads of large collections. */
export interface Reading {
  /** Another piece of work begins. */
  begin(): void;
  /** It is enough for all that share the keyspace. */
  readonly isMuch: boolean;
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
  private readonly reading: Reading | undefined;
  private readonly history: SlotHistory | undefined;
  private readonly places = new Map<string, Place>();
  /** The sizes of the values that the current piece of work has stored. */
  private readonly stored = new Map<Place, number>();
  private storedBytes = 0;
  private copiedBytes = 0;
  private sharedBytes = 0;

  constructor({ nowMs, found, random, reading, history }: KeyspaceOptions) {
    this.history = history;
    this.timeMs = nowMs;
    this.random = random;
    this.reading = reading;
    for (const [key, held, expiredRevision = 0] of found) {
      const changesBefore = held === undefined ? 0 : changesOf(held.value);
      this.places.set(nameOf(key), {
        key,
        before: held,
        changesBefore,
        expiredRevision,
        held,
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
  begin(): void {
    this.reading?.begin();
    if (this.stored.size > 0) this.stored.clear();
    this.storedBytes = 0;
    this.copiedBytes = 0;
  }

  /** So much was read or stored that further work should get a keyspace of its own. */
  get isFull(): boolean {
    return this.reading?.isMuch === true || this.sharedBytes >= sharedBytesMax;
  }

  /** Counts the changes to the collections of these keys. */
  changesOf(keys: readonly Uint8Array[]): number {
    let changes = 0;
    for (const key of keys) {
      const value = this.places.get(nameOf(key))?.held?.value;
      if (value !== undefined) changes += changesOf(value);
    }
    return changes;
  }

  /** The value of a key, whatever its type. A collection that has become empty is gone. */
  get(key: Uint8Array): Value | undefined {
    const { held } = this.place(key);
    if (held === undefined || isEmpty(held.value)) return undefined;
    return held.value;
  }

  /** The value of a key. Throws WrongType. */
  find<T extends ValueType>(key: Uint8Array, type: T): Values[T] | undefined {
    const value = this.get(key);
    if (value === undefined) return undefined;
    if (typeOf(value) !== type) throw new WrongType();
    // Its type was looked at.
    return value as Values[T];
  }

  /** The collection of a key, to be changed; a new one where there is none. Throws WrongType. */
  open<T extends CollectionType>(key: Uint8Array, type: T): Values[T] {
    const known = this.find(key, type);
    if (known !== undefined) return known;
    const value = newCollection(type);
    this.set(key, value);
    return value;
  }

  /** Replaces whatever the key held, and its expiry. */
  set(key: Uint8Array, value: Value, expiresAtMs = 0): void {
    const place = this.place(key);
    const bytes = bytesInMemory(value);
    this.storedBytes += bytes - (this.stored.get(place) ?? 0);
    this.stored.set(place, bytes);
    this.copiedBytes += bytes;
    this.sharedBytes += bytes;
    if (this.storedBytes > storedBytesMax) throw tooMuch(this.storedBytes, storedBytesMax);
    if (this.copiedBytes > copiedBytesMax) throw tooMuch(this.copiedBytes, copiedBytesMax);
    place.held = { value, expiresAtMs: bounded(expiresAtMs) };
  }

  /** Returns whether there was a value. */
  delete(key: Uint8Array): boolean {
    const existed = this.get(key) !== undefined;
    this.place(key).held = undefined;
    return existed;
  }

  /** Number of the last change of a key; 0: there is no value; -1: it has changed here, and has no number yet. */
  revisionOf(key: Uint8Array): number {
    const place = this.place(key);
    return changeOf(place) === undefined ? (place.before?.revision ?? 0) : -1;
  }

  /** The position of the slot, for a later `hadValueSince`. */
  get position(): string | undefined {
    return this.history?.position();
  }

  /** Tells whether a key without a value may have had one since that position. */
  hadValueSince(position: string, key: Uint8Array): boolean {
    return this.history?.hadValueSince(position, key, this.place(key).expiredRevision) ?? true;
  }

  /** When the key expires, in ms since 1970; 0: it does not, or there is none. */
  expiryOf(key: Uint8Array): number {
    const expiresAtMs = this.get(key) === undefined ? 0 : (this.place(key).held?.expiresAtMs ?? 0);
    this.hasUsedTime ||= expiresAtMs !== 0;
    return expiresAtMs;
  }

  /** A moment that has passed deletes the key. 0: the key stays. */
  setExpiry(key: Uint8Array, expiresAtMs: number): void {
    const place = this.place(key);
    if (place.held === undefined) return;
    const isOver = expiresAtMs !== 0 && expiresAtMs <= this.nowMs;
    place.held = isOver ? undefined : { ...place.held, expiresAtMs: bounded(expiresAtMs) };
  }

  /** Bytes of the longest string that the work has stored; 0: none. */
  longestString(): number {
    let bytes = 0;
    for (const change of this.changes())
      if (change.kind === 'store' && Buffer.isBuffer(change.held.value))
        bytes = Math.max(bytes, change.held.value.byteLength);
    return bytes;
  }

  /** What the work has changed, key by key. */
  *changes(): Generator<KeyChange> {
    for (const place of this.places.values()) {
      const change = changeOf(place);
      if (change !== undefined) yield change;
    }
  }

  /** Tells whether the work has read or changed a key. */
  hasTouched(key: Uint8Array): boolean {
    return this.places.get(nameOf(key))?.isTouched === true;
  }

  /** Tells whether the work may ask for these keys. */
  hasAll(keys: readonly Uint8Array[]): boolean {
    return keys.every((key) => this.places.has(nameOf(key)));
  }

  private place(key: Uint8Array): Place {
    const place = this.places.get(nameOf(key));
    if (place === undefined)
      throw new RangeError('a key was asked for that the command did not name');
    place.isTouched = true;
    place.hadValue ||= hasBeenFilled(place.held);
    return place;
  }
}

function changeOf({ key, before, changesBefore, held, hadValue }: Place): KeyChange | undefined {
  if (held === undefined || isEmpty(held.value)) {
    const isTransient = before === undefined;
    return hadValue || hasBeenFilled(held) ? { kind: 'remove', key, isTransient } : undefined;
  }
  if (before?.value !== held.value || changesOf(held.value) !== changesBefore)
    return { kind: 'store', key, held };
  if (before.expiresAtMs === held.expiresAtMs) return undefined;
  return { kind: 'expiry', key, expiresAtMs: held.expiresAtMs };
}

/** False for a collection that a command has opened and left empty. */
function hasBeenFilled(held: Held | undefined): boolean {
  return held !== undefined && (!isEmpty(held.value) || changesOf(held.value) > 0);
}

/** Further away there are no exact numbers. */
function bounded(expiresAtMs: number): number {
  return Math.min(expiresAtMs, Number.MAX_SAFE_INTEGER);
}

function tooMuch(size: number, limit: number): KvError {
  return new KvError(
    `the values that are stored together have ${size} bytes, the limit is ${limit}: store fewer at once`,
    { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit, size },
  );
}

function bytesInMemory(value: Value): number {
  return Buffer.isBuffer(value) || value.stored === undefined ? value.byteLength : 0;
}

function changesOf(value: Value): number {
  return Buffer.isBuffer(value) ? 0 : value.changes;
}

function isEmpty(value: Value): boolean {
  return !Buffer.isBuffer(value) && (value satisfies Collection).size === 0;
}
