/** Limits the total size of the values in the reply to one read or write request. */
export interface ReplyBudget {
  /** The number of value bytes that the caller accepts. */
  readonly bytesMax: number;
  /** The number of value bytes reserved so far. */
  bytes: number;
}

/**
 * Reserves `bytes`, or returns false if the budget is used up. The last value may exceed the limit.
 */
export function tryReserve(budget: ReplyBudget | undefined, bytes: number): boolean {
  if (budget === undefined) return true;
  if (budget.bytes >= budget.bytesMax) return false;
  budget.bytes += bytes;
  return true;
}
