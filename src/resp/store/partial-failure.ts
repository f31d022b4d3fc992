/** Helpers for commands that execute as several independent parts, such as FLUSHALL or an MSET across slots. */
import { unknownOutcomeError, type KvError } from '../../runtime/errors.js';
import { toKvError } from '../../wire/status.js';

/** Wraps a callback-style call in a promise, which rejects if the callback receives an Error. */
export function callbackToPromise<T>(
  start: (done: (result: T | Error) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    start((result) => {
      if (result instanceof Error) reject(result);
      else resolve(result);
    });
  });
}

/**
 * Waits until all parts have settled, and returns their results. If a part fails and any part may
 * have been applied, the whole command fails with the outcome `unknown`.
 */
export async function awaitAllParts<T>(parts: readonly Promise<T>[]): Promise<T[]> {
  const settled = await Promise.allSettled(parts);
  const failed = settled.filter((each) => each.status === 'rejected');
  const errors = failed.map(({ reason }) => toKvError(reason));
  const [first] = errors;
  if (first === undefined) return Promise.all(parts);
  const isNothingApplied =
    failed.length === settled.length && errors.every((each) => each.outcome === 'notApplied');
  throw isNothingApplied ? first : partlyAppliedError(first);
}

/**
 * Creates the error for a command of which one part failed while other parts may have been applied.
 */
export function partlyAppliedError(cause: KvError): KvError {
  return unknownOutcomeError(cause.message, { cause });
}
