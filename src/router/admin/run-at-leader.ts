/** Runs a leader-only request on the current leader of a group, from any node. */
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { retry } from '../../runtime/retry.js';
import { toKvError } from '../../wire/status.js';
import type { Destination } from '../forwarding/forwarder.js';

/** The delay between two attempts to reach a leader. */
const retryDelayMs = 100;
const defaultTimeoutMs = 5000;

export interface LeaderRequest<T> {
  /** True if another node forwarded the request, which must then not be forwarded again. */
  readonly forwarded: boolean;
  /** The total timeout for all attempts. */
  readonly timeoutMs?: number;
  /** Executes the request on this node, or returns undefined if it is not the leader. */
  executeLocally(): Promise<T> | undefined;
  /** Forwards the request to another node, which must reply within `remainingMs`. */
  forwardTo(to: Destination, remainingMs: number): Promise<T>;
  /** Returns the group's nodes, with the likeliest leader first. */
  listDestinations(): readonly Destination[];
  /** Builds the error for a request that can be neither executed here nor forwarded. */
  notLeaderError(): KvError;
}

/**
 * Executes the request locally if this node leads, and otherwise forwards it one hop. Retries while
 * there is no leader, provided that the attempt certainly had no effect. Rejects with KvError.
 */
export function runAtLeader<T>(clock: Clock, call: LeaderRequest<T>): Promise<T> {
  const { forwarded, timeoutMs = defaultTimeoutMs } = call;
  const deadline = clock.monotonicMs() + timeoutMs;
  const send = async (attempt: number): Promise<T> => {
    const localResult = call.executeLocally();
    if (localResult !== undefined) return localResult;
    const destinations = forwarded ? [] : call.listDestinations();
    const to = destinations[attempt % Math.max(1, destinations.length)];
    if (to === undefined) throw call.notLeaderError();
    return call.forwardTo(to, Math.max(1, deadline - clock.monotonicMs()));
  };
  return retry(clock, send, (error) => {
    const problem = toKvError(error);
    if (forwarded || !isRetryable(problem) || clock.monotonicMs() > deadline) throw problem;
    return retryDelayMs;
  });
}

/**
 * Returns true if no leader was reached and nothing was applied. An unknown outcome is left to the
 * caller.
 */
function isRetryable({ code, outcome }: KvError): boolean {
  return outcome === 'notApplied' && (code === 'KV_NOT_LEADER' || code === 'KV_UNAVAILABLE');
}
