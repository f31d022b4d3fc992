/** Pure functions on intervals of keys in bytewise order, which ranges and watches read. */
import { keySuccessor, pinEndKey, prefixSuccessor, type PinRule } from './pins.js';
import { noKey, slotOf, type Slot } from './slot.js';

export interface KeyInterval {
  /** The inclusive lower bound. */
  readonly start: Uint8Array;
  /** The exclusive upper bound, or empty if there is none. */
  readonly end: Uint8Array;
}

export function prefixInterval(prefix: Uint8Array): KeyInterval {
  return { start: prefix, end: prefixSuccessor(prefix) };
}

export function singleKeyInterval(key: Uint8Array): KeyInterval {
  return { start: key, end: keySuccessor(key) };
}

/** Returns the keys of a Range request, which are those that match its prefix and both bounds. */
export function toKeyInterval(request: {
  readonly prefix?: Uint8Array | undefined;
  readonly start?: Uint8Array | undefined;
  readonly end?: Uint8Array | undefined;
}): KeyInterval {
  const { prefix = noKey, start = noKey, end = noKey } = request;
  return intersectIntervals(prefixInterval(prefix), { start, end });
}

export function intersectIntervals(a: KeyInterval, b: KeyInterval): KeyInterval {
  return {
    start: Buffer.compare(a.start, b.start) > 0 ? a.start : b.start,
    end: endsNoLater(a.end, b.end) ? a.end : b.end,
  };
}

export function isEmptyInterval({ start, end }: KeyInterval): boolean {
  return end.length > 0 && Buffer.compare(start, end) >= 0;
}

/** Returns the part of an interval that a reader has yet to read after `lastKey`. */
export function resumeInterval(
  { start, end }: KeyInterval,
  lastKey: Uint8Array,
  reverse: boolean,
): KeyInterval {
  return reverse ? { start, end: Buffer.from(lastKey) } : { start: keySuccessor(lastKey), end };
}

/** Returns the longest prefix that all keys of a non-empty interval have, whether they exist or not. */
export function findCommonPrefix({ start, end }: KeyInterval): Uint8Array {
  let length = 0;
  while (length < start.length && start[length] === end[length]) length++;
  // The bounds 'ab' and 'ac' differ in their second byte, but only keys with 'ab' lie between them.
  if (length < start.length && endsNoLater(end, prefixSuccessor(start.subarray(0, length + 1))))
    do length++;
    while (start[length] === 0xff);
  return start.subarray(0, length);
}

/** Returns the hash slot of all keys with this prefix if it contains a whole `{tag}`. */
export function findPrefixSlot(prefix: Uint8Array): Slot | undefined {
  const open = prefix.indexOf('{'.charCodeAt(0));
  const isTagged = open >= 0 && prefix.indexOf('}'.charCodeAt(0), open) > open + 1;
  return isTagged ? slotOf(prefix) : undefined;
}

/** Returns the hash slot of an interval that is a single key, or lies within one `{tag}`. */
export function findIntervalSlot(interval: KeyInterval): Slot | undefined {
  const { start, end } = interval;
  if (Buffer.compare(keySuccessor(start), end) === 0) return slotOf(start);
  return findPrefixSlot(findCommonPrefix(interval));
}

export function pinOverlapsInterval(pin: PinRule, { start, end }: KeyInterval): boolean {
  return !endsNoLater(end, pin.key) && Buffer.compare(start, pinEndKey(pin)) < 0;
}

export function pinContainsInterval(pin: PinRule, { start, end }: KeyInterval): boolean {
  return Buffer.compare(pin.key, start) <= 0 && endsNoLater(end, pinEndKey(pin));
}

/** Compares two upper bounds, of which an empty one is the greatest. */
function endsNoLater(a: Uint8Array, b: Uint8Array): boolean {
  return b.length === 0 || (a.length > 0 && Buffer.compare(a, b) <= 0);
}
