/** Implements read-ahead, which hides the latency of an object store from a loop that reads files in order. */

/**
 * Yields `read(item)` for each item in order, with up to `concurrency` reads in flight. A failure is
 * thrown after all earlier results have been yielded. No read is still running when the generator has ended.
 */
export async function* readAhead<T, R>(
  items: Iterable<T>,
  concurrency: number,
  read: (item: T) => Promise<R>,
): AsyncGenerator<R, void> {
  const pending: Promise<R>[] = [];
  try {
    for (const item of items) {
      const result = read(item);
      // This handler prevents an unhandled rejection while earlier reads are still awaited.
      result.catch(() => undefined);
      if (pending.push(result) >= concurrency) yield* pending.splice(0, 1);
    }
    yield* pending;
  } finally {
    await Promise.allSettled(pending);
  }
}
