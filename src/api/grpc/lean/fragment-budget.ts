/**
 * Bounds the memory overhead of tiny request fragments (DATA frames) on one connection. Larger
 * fragments are not counted, because the limits on request size and concurrent calls already bound
 * them. A client that interleaves its requests may legitimately reach those limits.
 */

/**
 * The assumed memory overhead of each fragment. It matters because a request can arrive one byte at
 * a time.
 */
const fragmentOverheadBytes = 256;

export class FragmentBudget {
  readonly bytesMax: number;
  /** The total cost of the fragments that are currently retained. */
  bytes = 0;

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  get isExceeded(): boolean {
    return this.bytes > this.bytesMax;
  }

  /**
   * Charges a retained fragment to the budget. Returns its cost, which the caller must release when
   * it drops the fragment.
   */
  charge(length: number): number {
    const cost = length < fragmentOverheadBytes ? length + fragmentOverheadBytes : 0;
    this.bytes += cost;
    return cost;
  }

  release(cost: number): void {
    this.bytes -= cost;
  }
}
