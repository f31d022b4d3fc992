/**
 * The retry policy of one request: decides which errors are retried and after what delay, and
 * builds the final error. If any attempt of a write has an unknown outcome, so does the write,
 * unless a later reply reveals the outcome.
 */
import {
  isRedirect,
  KvError,
  type ErrorCode,
  type FailedAttempt,
  type Outcome,
} from '../runtime/errors.js';
import { findGiveUpMs } from '../wire/give-up-time.js';
import type { Clock } from '../runtime/clock.js';

/** The timeout of a request's first attempts. After it, the client tries another node. */
export const firstAttemptMs = 2000;

const retryDelayMs = 25;
/**
 * The number of redirects that are followed without a delay. The limit stops a loop between two
 * nodes that each name the other as leader.
 */
const redirectsMax = 3;
const recordedAttemptsMax = 8;

const transientCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_NOT_LEADER',
  'KV_WRONG_SHARD',
  'KV_MOVING',
  'KV_UNAVAILABLE',
  'KV_OVERLOADED',
  'KV_UNKNOWN_OUTCOME',
  'KV_DEADLINE',
  'KV_WRONG_CLUSTER',
]);

/** Returns whether another attempt might succeed after this error. */
export function isTransientError({ code, fields }: KvError): boolean {
  // With `retryAfterMs`, the error means that this connection's certificate has expired. A new
  // connection presents the renewed one.
  if (code === 'KV_UNAUTHENTICATED') return (fields.retryAfterMs ?? 0) > 0;
  return transientCodes.has(code);
}

/** Returns the outcome of one attempt. A node reports an expired write as unknown only because of earlier ones. */
function findOwnOutcome({ code, outcome }: KvError): Outcome {
  return code === 'KV_SESSION_EXPIRED' ? 'notApplied' : outcome;
}

/**
 * All requests share this list until they fail. With an array per request, V8 may decide that these
 * arrays live long, and allocate them in the old generation, where they are expensive to collect.
 */
const noFailures: readonly FailedAttempt[] = [];

/** Tracks the failed attempts of one request, and decides whether to retry it. */
export class Attempts {
  private recentFailures = noFailures;
  private failedAttemptCount = 0;
  private redirectCount = 0;
  private timeoutCount = 0;
  private maybeApplied = false;
  /**
   * True as long as every attempt has failed with a TLS error. One such failure is not final,
   * because the other nodes may have valid certificates.
   */
  private tlsFailed = true;
  private readonly isRead: boolean;
  private readonly clock: Pick<Clock, 'wallMs'>;
  private firstFailureMs: number | undefined;

  /** With `isRead`, every failure has the outcome `notApplied`, because a read changes nothing. */
  constructor(isRead: boolean, clock: Pick<Clock, 'wallMs'>) {
    this.isRead = isRead;
    this.clock = clock;
  }

  /** The combined outcome of all finished attempts. */
  get outcome(): Outcome {
    return this.maybeApplied ? 'unknown' : 'notApplied';
  }

  /**
   * The timeout of the next attempt. It doubles once reachable nodes have timed out twice, because a
   * request that needs more than `firstAttemptMs` would otherwise never succeed.
   */
  get timeoutMs(): number {
    return firstAttemptMs * 2 ** Math.max(0, this.timeoutCount - 1);
  }

  get lastFailure(): FailedAttempt | undefined {
    return this.recentFailures.at(-1);
  }

  /**
   * Whether a non-leader should redirect the request instead of forwarding it. Redirects stop after
   * a few, because the client may be unable to reach the leader.
   */
  get wantsRedirect(): boolean {
    return this.redirectCount < redirectsMax;
  }

  /**
   * Records a failed attempt. Returns the delay before the next one, or undefined if a retry is
   * pointless or would miss the deadline. The server deduplicates the attempts of a write, so a
   * retry can reveal the outcome of an earlier attempt.
   */
  recordFailure(endpoint: string, error: KvError, deadline: number): number | undefined {
    this.failedAttemptCount += 1;
    if (error.code === 'KV_DEADLINE' && error.fields.unreachable !== true) this.timeoutCount += 1;
    this.tlsFailed &&= error.fields.tlsFailed === true;
    // The client returns to a node only after trying the others, so the same error from the same
    // node twice is final.
    const isPermanent =
      (error.code === 'KV_WRONG_CLUSTER' || this.tlsFailed) &&
      this.recentFailures.some(
        (each) => each.endpoint === endpoint && each.message === error.message,
      );
    this.maybeApplied ||= findOwnOutcome(error) === 'unknown' && !this.isRead;
    const failure = { endpoint, code: error.code, message: error.message };
    this.recentFailures = [...this.recentFailures, failure].slice(-recordedAttemptsMax);
    const waitMs = this.waitMs(error);
    const nowMs = this.clock.wallMs();
    this.firstFailureMs ??= nowMs;
    // Stop retrying early: an attempt cut off by the deadline would turn a refusal into an unknown outcome.
    const isRefused = !this.maybeApplied && (error.fields.retryAfterMs ?? 0) > 0;
    const untilMs = isRefused ? findGiveUpMs(this.firstFailureMs, deadline) : deadline;
    return isTransientError(error) && !isPermanent && nowMs + waitMs < untilMs ? waitMs : undefined;
  }

  /**
   * Builds the error that the caller receives, with the combined outcome and the history of
   * attempts.
   */
  toFinalError(error: KvError): KvError {
    // If `succeeded` is set, the server has recognized a retry and reported the write's result, so
    // the outcome is no longer in doubt.
    if (error.fields.succeeded !== undefined) this.maybeApplied = false;
    const outcome = this.isRead
      ? 'notApplied'
      : this.maybeApplied
        ? 'unknown'
        : findOwnOutcome(error);
    // A later rejection does not undo what an earlier attempt may have done.
    const hint =
      outcome === 'unknown' && error.outcome === 'notApplied'
        ? ' (an earlier attempt may have been applied)'
        : '';
    return new KvError(`${error.message}${hint}`, {
      ...error.fields,
      outcome,
      tlsFailed: this.tlsFailed && this.failedAttemptCount > 0,
      ...(this.isRead && { isRead: true }),
      attempts: [...this.recentFailures],
      attemptCount: this.failedAttemptCount,
      cause: error.fields.cause ?? error,
    });
  }

  private waitMs(error: KvError): number {
    if (isRedirect(error.code, error.fields)) {
      this.redirectCount += 1;
      if (this.redirectCount <= redirectsMax) return 0;
    }
    return Math.max(error.fields.retryAfterMs ?? 0, retryDelayMs);
  }
}
