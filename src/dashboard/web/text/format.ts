/** Formats figures for display. */

/** Stands for a figure that is not known. */
export const unknownFigure = '–';

const wholeNumbers = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });
const compactNumbers = new Intl.NumberFormat('en', {
  notation: 'compact',
  maximumSignificantDigits: 3,
});

export const formatCount = (count: number): string => wholeNumbers.format(count);

/** Formats a number with three significant digits, such as '0.25' or '12.3K'. */
export const formatCompact = (value: number): string => compactNumbers.format(value);

export const formatPercent = (percent: number): string => `${percent} %`;

export const formatRate = (perSecond: number): string =>
  `${formatCompact(Math.round(perSecond * 100) / 100)}/s`;

export const countNoun = (count: number, noun: string): string =>
  `${formatCount(count)} ${noun}${count === 1 ? '' : 's'}`;

export function formatBytes(bytes: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${threeDigits.format(bytes / 1024 ** power)} ${units[power]}`;
}

/** Formats a size with its limit, if that is known, such as '212 MiB of 2 GiB'. */
export function formatUsage(bytes: number, limitBytes: number | null): string {
  return formatBytes(bytes) + (limitBytes === null ? '' : ` of ${formatBytes(limitBytes)}`);
}

export const formatLatency = (ms: number): string =>
  ms < 1000 ? `${threeDigits.format(ms)} ms` : `${threeDigits.format(ms / 1000)} s`;

/** Formats a duration with its two largest units, such as '3 h 20 min'. */
export function formatDuration(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const parts = [
    [Math.floor(seconds / 86_400), 'd'],
    [Math.floor(seconds / 3600) % 24, 'h'],
    [Math.floor(seconds / 60) % 60, 'min'],
    [seconds % 60, 's'],
  ] as const;
  const largest = parts.findIndex(([count]) => count > 0);
  if (largest < 0) return '0 s';
  return parts
    .slice(largest, largest + 2)
    .filter(([count]) => count > 0)
    .map(([count, unit]) => `${count} ${unit}`)
    .join(' ');
}

/** Formats a figure that may be missing. */
export const formatIfKnown = (
  value: number | null | undefined,
  format: (value: number) => string,
): string => (value === null || value === undefined ? unknownFigure : format(value));

/** Joins the first items with commas, and counts the others. */
export const abbreviateList = (items: readonly string[], shownMax: number): string =>
  items.slice(0, shownMax).join(', ') +
  (items.length > shownMax ? ` and ${items.length - shownMax} more` : '');

export const capitalize = (text: string): string => text.charAt(0).toUpperCase() + text.slice(1);

export const sum = (values: readonly number[]): number =>
  values.reduce((total, value) => total + value, 0);
