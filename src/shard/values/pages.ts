/** Collections are read in pages, each of which a job may process without yielding to the event loop. */

export const pageLength = 500;

export function* splitIntoPages<T>(items: readonly T[]): Generator<readonly T[]> {
  for (let at = 0; at < items.length; at += pageLength) yield items.slice(at, at + pageLength);
}
