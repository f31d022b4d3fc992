/** Parses the values of flags that take a time, such as `--ttl 60s`. */
import { msPerUnit, sumDurationComponents } from '../config/duration.js';
import { UsageError } from './output.js';

const unitNames = { ms: 'milliseconds', s: 'seconds', d: 'days' } as const;

export const dayMs = msPerUnit.d;

export interface DurationRange {
  /** The unit of `min`, `max`, and of a value that is given as a bare number. */
  readonly unit: keyof typeof unitNames;
  readonly min: number;
  readonly max: number;
}

/**
 * Returns the milliseconds of a duration such as `500ms`, `1.5s` or `1h30m`, or of a bare integer in the flag's own unit.
 * Throws UsageError if the value is malformed, out of range, or not a whole number of milliseconds.
 */
export function parseDurationMs(flag: string, text: string, range: DurationRange): number {
  const { unit, min, max } = range;
  const isBareInteger = text.trim() !== '' && Number.isSafeInteger(Number(text));
  const ms = isBareInteger ? Number(text) * msPerUnit[unit] : sumDurationComponents(text.trim());
  if (ms !== undefined && ms >= min * msPerUnit[unit] && ms <= max * msPerUnit[unit]) return ms;
  throw new UsageError(
    `${flag} must be an integer from ${min} to ${max} (${unitNames[unit]}), or a duration in that range with ` +
      `a unit (${Object.keys(msPerUnit).join(', ')}), got '${text}'`,
  );
}

/**
 * Returns the milliseconds of `--ttl`, which needs a unit. Redis and etcd count a TTL in seconds and
 * Quorate's API in milliseconds, so either guess would be wrong by a factor of 1000 for some users.
 */
export function parseTtlFlagMs(text: string, range: Omit<DurationRange, 'unit'>): number {
  const number = Number(text);
  if (number > 0)
    throw new UsageError(
      `--ttl needs a unit: write ${number}s for seconds, or ${number}ms for milliseconds`,
    );
  return parseDurationMs('--ttl', text, { ...range, unit: 'ms' });
}
