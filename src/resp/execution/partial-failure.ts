/** Helpers for commands that execute as several independent parts, such as FLUSHALL or an MSET across slots. */
import { KvError } from '../../errors.js';
import { toKvError } from '../../wire/status.js';

/** Turns a call with a callback into a promise, which rejects with an answer that is an error. */
export function promised<T>(begin: (done: (answer: T | Error) => void) => void): Promise<T> {
  return new Promise((resolve, reject) => {
    begin((answer) => {
      if (answer instanceof Error) reject(answer);
      else resolve(answer);
    });
  });
}

/**
 * Resolves when all parts have ended. When some have failed and others have not, the outcome of the whole is unknown,
 * whatever the errors say of their own parts.
 */
export async function all<T>(parts: readonly Promise<T>[]): Promise<T[]> {
  const ended = await Promise.allSettled(parts);
  const failed = ended.filter((each) => each.status === 'rejected');
  const errors = failed.map(({ reason }) => toKvError(reason));
  const [first] = errors;
  if (first === undefined) return Promise.all(parts);
  const isNone =
    failed.length === ended.length && errors.every((each) => each.outcome === 'notApplied');
  throw isNone ? first : partlyApplied(first);
}

/** The error of a command of which one part has failed, while others may have taken effect. */
export function partlyApplied(cause: KvError): KvError {
  return new KvError(cause.message, { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown', cause });
}
