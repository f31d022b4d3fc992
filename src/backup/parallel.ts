/** Workers that share a list. */

/**
 * Resolves when all items are taken and each worker has ended. After a failure the others get no more items, and it
 * rejects once they have ended, too: what is left would disturb a repetition.
 */
export async function inParallel<T>(
  workers: number,
  items: Iterable<T>,
  work: (own: Iterable<T>) => Promise<void>,
): Promise<void> {
  const left = items[Symbol.iterator]();
  const failures: unknown[] = [];
  function* own(): Generator<T, void> {
    while (failures.length === 0) {
      const next = left.next();
      if (next.done === true) return;
      yield next.value;
    }
  }
  const one = (): Promise<void> =>
    work(own()).catch((error: unknown) => {
      failures.push(error);
    });
  await Promise.all(Array.from({ length: workers }, one));
  if (failures.length > 0) throw failures[0];
}
