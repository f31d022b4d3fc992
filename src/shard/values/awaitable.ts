/**
 * The return type of a method that may have to read elements from disk. Callers always await it.
 */
export type Awaitable<T> = T | Promise<T>;
