/** Slots as people write them on a command line and read them in a table. */
import { mergeSpans, validateSpans, formatSpans, type SlotSpan } from '../../slots/slot-spans.js';
import { UsageError } from '../output.js';

/** Ranges that a table shows. */
const shownMax = 6;

/** '0-99,200' in any order; ascending ranges that do not touch. Throws UsageError. */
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

/** '0-99, 200 and 12 ranges more'. */
export function briefSlots(spans: readonly SlotSpan[]): string {
  const shown = formatSpans(spans.slice(0, shownMax));
  const more = spans.length - shownMax;
  if (more <= 0) return shown;
  return `${shown} and ${more} more ${more === 1 ? 'range' : 'ranges'}`;
}
