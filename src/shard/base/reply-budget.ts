import type { KvError } from '../../runtime/errors.js';

/** One request's part of the memory that all requests of a node share. */
export interface MemoryReservation {
  /** True while the node has no memory for more of this request. */
  readonly isRefused: boolean;
  grow(bytes: number): void;
  /** Throws KvError if the memory is full. */
  requireRoom(): void;
  /** Returns the error that tells the client why it is refused. */
  createError(): KvError;
}

/** Limits the total size of the values in the reply to one read or write request. */
export interface ReplyBudget {
  /** The number of value bytes that the caller accepts. */
  readonly bytesMax: number;
  /** The number of value bytes reserved so far. */
  bytes: number;
  /** If set, a read counts its values here, and fails its remaining keys when that is refused. */
  readonly reservation?: MemoryReservation | undefined;
  /**
   * Tries to reserve the node's memory for a reply of this size. If it returns false, the value is
   * omitted from the reply.
   */
  readonly tryRequire?: ((bytes: number) => boolean) | undefined;
}

/**
 * Reserves `bytes`, or returns false if the budget is used up. The last value may exceed the limit.
 */
export function tryReserve(budget: ReplyBudget | undefined, bytes: number): boolean {
  if (budget === undefined) return true;
  if (budget.bytes >= budget.bytesMax) return false;
  if (budget.tryRequire?.(budget.bytes + bytes) === false) return false;
  budget.bytes += bytes;
  return true;
}
