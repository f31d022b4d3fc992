/** Limits the concurrency of asynchronous work. */

/**
 * Runs a fixed number of workers that take items from a shared iterator.
 * Resolves when all items are processed. After a failure, the other workers get no more items. The
 * promise rejects only once they have finished, because work still in flight would interfere with a
 * retry.
 */
export async function runWorkers<T>(
  workers: number,
  items: Iterable<T>,
  worker: (items: Iterable<T>) => Promise<void>,
): Promise<void> {
  const iterator = items[Symbol.iterator]();
  const failures: unknown[] = [];
  function* takeItems(): Generator<T, void> {
    while (failures.length === 0) {
      const next = iterator.next();
      if (next.done === true) return;
      yield next.value;
    }
  }
  const runWorker = (): Promise<void> =>
    worker(takeItems()).catch((error: unknown) => {
      failures.push(error);
    });
  await Promise.all(Array.from({ length: workers }, runWorker));
  if (failures.length > 0) throw failures[0];
}
