import type { MemoryReservation, ReplyBudget } from './reply-budget.js';

/** The state of the request on whose behalf the shard works. */
export interface ShardCall {
  readonly deadlineMs: number;
  /** True once the request was cancelled or has timed out. */
  readonly ended?: boolean;
  /** Set before the command is proposed. From then on, a timeout has an unknown outcome. */
  mayHaveApplied: boolean;
  /**
   * Limits the total size of the values in the reply. Undefined for a reply with a single value.
   */
  readonly replyBudget?: ReplyBudget;
  /**
   * The memory that the request has reserved on this node. It is undefined if the request is not
   * subject to a memory limit.
   */
  readonly reservation?: MemoryReservation | undefined;
  /** True for a read that only asks whether its keys exist, which need not join an expanded string. */
  readonly ignoresValues?: boolean;
  /** True if independent callers share the reply, so that a blocked slot must not delay it (D243). */
  readonly isMerged?: boolean;
}
