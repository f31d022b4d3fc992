/** Parses slot ranges from the command line and formats them for tables. */
import { mergeSpans, validateSpans, formatSpans, type SlotSpan } from '../slots/slot-spans.js';
import { UsageError } from '../runtime/command-errors.js';

/** The maximum number of ranges in one table cell. */
const rangesShownMax = 6;

/**
 * Parses a list such as '0-99,200', in any order, into sorted and merged ranges. Throws UsageError
 * if it is invalid.
 */
export function parseSlots(name: string, text: string): readonly SlotSpan[] {
  const spans = text.split(',').map((part) => {
    const [, first, last = first] = /^\s*(\d{1,9})(?:-(\d{1,9}))?\s*$/.exec(part) ?? [];
    if (first === undefined)
      throw new UsageError(`${name}: '${part}' is not a slot or a range: write e.g. 0-99,200`);
    return { first: Number(first), last: Number(last) };
  });
  const problem = validateSpans(spans);
  if (problem !== undefined) throw new UsageError(`${name}: ${problem}`);
  return mergeSpans(spans);
}

/** Formats slot ranges for a table cell, such as '0-99, 200 and 12 more ranges'. */
export function formatSlotRanges(spans: readonly SlotSpan[]): string {
  const shown = formatSpans(spans.slice(0, rangesShownMax));
  const more = spans.length - rangesShownMax;
  if (more <= 0) return shown;
  return `${shown} and ${more} more ${more === 1 ? 'range' : 'ranges'}`;
}
