/**
 * The reasons for which a Redis job starts again from its first command. `findRestart` recognises them,
 * and `JobRouter.restart` handles them.
 *
 * Invariant: a job restarts only after an attempt in which its commands had no effect. For example, a
 * script that increments a counter and then names a key of another slot restarts in a round, and the
 * counter grows by one.
 *
 * docs/internals/life-of-a-request.md also lists the places that repeat a job for other reasons, such as
 * a conflict or a lost leader.
 */
import { ReplyMemoryError } from '../../router/memory/reply-memory.js';
import { KvError } from '../../runtime/errors.js';
import { HeavyJobError, RoundOnlyError } from '../../shard/executor/job-size.js';
import { FieldsDueError } from '../../shard/values/field-expiry/expire-fields.js';
import { SlotNeededError } from '../../shard/values/key-source.js';
import type { Reply } from '../protocol/reply.js';
import { ScriptRestartError } from '../scripts/lua.js';
import { CursorNeededError } from '../store/job-cursors.js';
import type { RoutedJob } from '../store/store.js';
import { needsRound } from './choose-path.js';
import { scriptsNeeded } from './forwarded-scripts.js';
import { ListingStalled } from './round-listing.js';

/** Each reason states why it cannot recur forever. Besides, no job restarts once its call has ended. */
export type Restart =
  /**
   * The job needs a key of another slot, keeps a lease or stores `-0` below cluster level 9, or has large
   * values that only a round can leave unread. It moves to a round, where this reason does not arise.
   */
  | { readonly kind: 'roundNeeded' }
  /**
   * The job is too large for one log entry, or its keys keep expiring before it commits. On any
   * port, it moves to a round of its own, where this reason does not arise.
   */
  | { readonly kind: 'heavy' }
  /**
   * The job has found no memory for a large reply, and waits for it outside all locks. Its second
   * wait is for the largest reply, which it cannot outgrow.
   */
  | { readonly kind: 'memoryNeeded' }
  /** A read has found expired hash fields. It restarts as a write, because their deletion must be logged. */
  | { readonly kind: 'fieldsDue' }
  /**
   * The write of `fieldsDue` has an unknown outcome. It can only have deleted expired fields, so the
   * read is safe to repeat. Only the call's deadline ends this loop, but each repetition needs another
   * lost leader or connection.
   */
  | { readonly kind: 'expiryUnknown'; readonly read: RoutedJob }
  /**
   * A shard was too slow to list its keys within the job's round, and has answered since. The wait for
   * that answer fails shortly before the call's deadline.
   */
  | { readonly kind: 'listingStalled' }
  /**
   * SCAN has got a cursor of another node, and asks that node outside all locks. The job keeps
   * the answer, so this happens once for each such cursor.
   */
  | { readonly kind: 'cursorNeeded'; readonly fetchState: () => Promise<void> }
  /**
   * A script that declares no keys has accessed one. It restarts in that key's slot, which can happen
   * only once.
   */
  | { readonly kind: 'slotNeeded'; readonly key: Uint8Array }
  /**
   * A script needs a worker thread, or has lost its interpreter. After five such restarts, all scripts of
   * the job run in worker threads, where this reason does not arise.
   */
  | { readonly kind: 'scriptAborted' }
  /** The leader lacks a script that was sent as a hash. From then on, the job carries the sources. */
  | { readonly kind: 'scriptsNeeded' };

/** One attempt to execute a job. */
export interface JobAttempt {
  readonly path: 'noSlot' | 'slot' | 'round';
  readonly request: RoutedJob;
  /** Set while a read runs as a write, in order to expire hash fields. */
  readonly originalRead: RoutedJob | undefined;
}

/** Returns why a job must start again after an attempt, or undefined if the attempt's result is final. */
export function findRestart(
  { path, request, originalRead }: JobAttempt,
  error: KvError | undefined,
  replies: readonly Reply[] | undefined,
): Restart | undefined {
  if (error === undefined) return replies === scriptsNeeded ? { kind: 'scriptsNeeded' } : undefined;
  if (error instanceof ReplyMemoryError) return { kind: 'memoryNeeded' };
  if (error instanceof ScriptRestartError) return { kind: 'scriptAborted' };
  if (error instanceof FieldsDueError && request.isRead) return { kind: 'fieldsDue' };
  if (error.code === 'KV_UNKNOWN_OUTCOME' && originalRead)
    return { kind: 'expiryUnknown', read: originalRead };
  // These three are not KvErrors, so they arrive wrapped by `toKvError`.
  if (error.cause instanceof ListingStalled) return { kind: 'listingStalled' };
  if (error.cause instanceof CursorNeededError)
    return { kind: 'cursorNeeded', fetchState: error.cause.fetchState };
  if (error.cause instanceof SlotNeededError) return { kind: 'slotNeeded', key: error.cause.key };
  if (path !== 'slot') return undefined;
  if (error instanceof HeavyJobError) return { kind: 'heavy' };
  if (error instanceof RoundOnlyError) return { kind: 'roundNeeded' };
  const mayLeave = request.reach !== 'oneSlot';
  return mayLeave && needsRound(request.job, error) ? { kind: 'roundNeeded' } : undefined;
}

/**
 * Makes `sendJob` build a job again with these changes, on the client's node. `JobRouter` cannot make
 * them itself, because `sendJob` also builds the lookup of the job's receipt (job-sessions.ts),
 * which must go to the same slot as the job.
 */
export class RebuildNeededError extends KvError {
  readonly changes: { readonly startKey: Uint8Array } | { readonly sendsHashes: false };

  constructor(changes: RebuildNeededError['changes']) {
    super('the job must be built again', { code: 'KV_INTERNAL', outcome: 'notApplied' });
    this.changes = changes;
  }
}
