/**
 * The return type of a method that may have to read elements from disk. Callers always await it.
 */
export type Awaitable<T> = T | Promise<T>;

/** Applies `convert` to a value or to a promise's result. Returns a promise only if one of them must wait. */
export function mapAwaitable<T, U>(
  value: Awaitable<T>,
  convert: (value: T) => Awaitable<U>,
): Awaitable<U> {
  return value instanceof Promise ? value.then(convert) : convert(value);
}
