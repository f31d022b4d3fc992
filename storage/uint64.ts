/** Helpers for 64-bit integers, which are read as two 32-bit halves because a BigInt costs an allocation. */

/**
 * Combines two 32-bit halves. Small results are returned as V8 small integers: a single floating-point term
 * or index would change the hidden class of all entries and slow down compiled code.
 */
export function joinUint64(high: number, low: number): number {
  return high === 0 && low < 2 ** 31 ? low | 0 : high * 2 ** 32 + low;
}
