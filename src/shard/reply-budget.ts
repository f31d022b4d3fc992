/** Room for the values that the reply to one call brings, whether it reads or writes. */
export interface ReplyBudget {
  /** How many bytes of values the sender of a request takes. */
  readonly bytesMax: number;
  /** How many it gets so far. */
  bytes: number;
}

/** Whether there was room for a value; the last one may go beyond it. */
export function tryReserve(budget: ReplyBudget | undefined, bytes: number): boolean {
  if (budget === undefined) return true;
  if (budget.bytes >= budget.bytesMax) return false;
  budget.bytes += bytes;
  return true;
}
