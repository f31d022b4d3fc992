/** Parses durations with units, for the options of the server and of the CLI. */

export const msPerUnit = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const;

/** Adds up the components of a duration such as `1h30m`. Returns undefined if the text is not a duration. */
export function sumDurationComponents(text: string): number | undefined {
  if (!/^(\d+(\.\d+)?(ms|s|m|h|d))+$/.test(text)) return undefined;
  let ms = 0;
  for (const [, amount, unit] of text.matchAll(/([\d.]+)([a-z]+)/g))
    ms += Number(amount) * msPerUnit[unit as keyof typeof msPerUnit];
  // Fractions of a millisecond are rejected, because a TTL of 0.4ms would round to 0, which means
  // "never expires". The tolerance only absorbs floating-point error, as in 1.1 * 3600000.
  const rounded = Math.round(ms);
  return Math.abs(ms - rounded) <= rounded * 1e-12 ? rounded : undefined;
}
