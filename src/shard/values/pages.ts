/** Collections are read in pages, each of which a job may process without yielding to the event loop. */

export const pageLength = 500;

export function* splitIntoPages<T>(items: readonly T[]): Generator<readonly T[]> {
  for (let at = 0; at < items.length; at += pageLength) yield items.slice(at, at + pageLength);
}

/**
 * Copies the members that a filter has kept, if they are less than half of their page. The members of a
 * page share buffers, so a few of them would keep the rest in memory, for which the job is not charged.
 */
export function detachFromPage(
  kept: readonly Buffer[],
  page: readonly unknown[],
): readonly Buffer[] {
  return 2 * kept.length < page.length ? kept.map((member) => Buffer.from(member)) : kept;
}
