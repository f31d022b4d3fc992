/**
 * The rules for expiry times that all imports share. Every time that is read from a file or a server
 * is clamped here, so that a copy and a later comparison agree on it. Times are Unix milliseconds, and
 * 0 means no expiry.
 */
import { toBytes, type Element } from '../../rdb/format.js';
import { getFieldExpiry } from '../kv/element-reader.js';

/** The latest expiry of a hash field in Quorate, in the year 4199. Valkey allows later ones. */
export const fieldExpiryMsMax = 2 ** 46 - 1;
/** A comparison allows for this much difference between the clocks of the servers and the command. */
const clockSkewMs = 1000;
/** `SurvivorCount` assumes that comparing one key takes less time than this. */
const comparisonMsMax = 24 * 3_600_000;

/** Clamps a key's expiry as Quorate does. Some programs write the largest 64-bit integer to mean "never". */
export const clampKeyExpiry = (timeMs: number): number => Math.min(timeMs, Number.MAX_SAFE_INTEGER);

export function clampFieldExpiry(field: Element): Element {
  if (getFieldExpiry(field) <= fieldExpiryMsMax) return field;
  return [...field.slice(0, 2), toBytes(fieldExpiryMsMax)];
}

/** Returns true if the time has passed or is so near that it may have passed on one of the servers. */
export function mayHaveExpired(timeMs: number, toleranceMs = 0): boolean {
  return timeMs !== 0 && timeMs <= Date.now() + clockSkewMs + toleranceMs;
}

/**
 * Counts the fields of a hash that outlive a comparison. Its end is not known while they are
 * read, so they are counted by the second in which they expire.
 */
export class SurvivorCount {
  /** The number of fields that expire in each second. Those that outlive any comparison are under Infinity. */
  private readonly countsByTime = new Map<number, number>();
  private readonly horizonMs = Date.now() + comparisonMsMax;
  hasExpiringFields = false;

  add(field: Element): void {
    const timeMs = getFieldExpiry(field);
    this.hasExpiringFields ||= timeMs !== 0;
    const isLasting = timeMs === 0 || timeMs > this.horizonMs;
    const second = isLasting ? Infinity : Math.floor(timeMs / 1000) * 1000;
    this.countsByTime.set(second, (this.countsByTime.get(second) ?? 0) + 1);
  }

  /** Returns the number of fields that no server can have expired at `nowMs`. */
  countAt(nowMs: number): number {
    let total = 0;
    for (const [timeMs, count] of this.countsByTime)
      if (timeMs > nowMs + clockSkewMs) total += count;
    return total;
  }
}
