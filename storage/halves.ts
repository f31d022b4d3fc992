/** Numbers of 64 bits are stored as two halves, because a BigInt costs an allocation. */

/**
 * Returns a small number as an integer of V8. The plain sum is a float, and one such term or index changes the layout of all
 * entries: compiled code then converts each new one.
 */
export function fromHalves(high: number, low: number): number {
  return high === 0 && low < 2 ** 31 ? low | 0 : high * 2 ** 32 + low;
}
