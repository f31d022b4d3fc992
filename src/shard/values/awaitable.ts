/**
 * The return type of a method that may have to read elements from disk. Callers always await it.
 */
export type Awaitable<T> = T | Promise<T>;

/** Converts a result, and creates no promise if it is already there. */
export function mapAwaitable<T, U>(value: Awaitable<T>, convert: (value: T) => U): Awaitable<U> {
  return value instanceof Promise ? value.then(convert) : convert(value);
}
