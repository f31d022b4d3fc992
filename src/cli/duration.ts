/** Parses the values of flags that take a time, such as `--ttl 60s`. */
import { UsageError } from './output.js';

const msPerUnit = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const;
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

/** Adds up the components of a duration such as `1h30m`. Returns undefined if the text is not a duration. */
function sumDurationComponents(text: string): number | undefined {
  if (!/^(\d+(\.\d+)?(ms|s|m|h|d))+$/.test(text)) return undefined;
  let ms = 0;
  for (const [, amount, unit] of text.matchAll(/([\d.]+)([a-z]+)/g))
    ms += Number(amount) * msPerUnit[unit as keyof typeof msPerUnit];
  // Fractions of a millisecond are rejected, because a TTL of 0.4ms would round to 0, which means
  // "never expires". The tolerance only absorbs floating-point error, as in 1.1 * 3600000.
  const rounded = Math.round(ms);
  return Math.abs(ms - rounded) <= rounded * 1e-12 ? rounded : undefined;
}
