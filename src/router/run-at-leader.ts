/** What only the leader of a group can do, asked for at any node. */
import type { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import { toKvError } from '../wire/status.js';

/** How often, and how long, a call looks for a leader, ms. */
export const retryMs = 100;
const defaultTimeoutMs = 5000;

export interface LeaderRequest<T> {
  /** Another node has passed the call on: this one does not pass it on again (rule D41). */
  readonly forwarded: boolean;
  /** For all attempts together. */
  readonly timeoutMs?: number;
  /** Carries the call out on this node; undefined if it does not lead the group. */
  executeLocally(): Promise<T> | undefined;
  /** Asks another node, which has `leftMs` for its answer. */
  forwardTo(address: string, remainingMs: number): Promise<T>;
  /** Client addresses of the nodes that have the group, the best guess first. */
  addresses(): readonly string[];
  /** The error when no address is known. */
  notLeaderError(): KvError;
}

/**
 * Carries the call out here if this node leads, else at the node that does, one hop. Tries again while there is
 * no leader and an attempt surely had no effect. Rejects with KvError.
 */
export async function runAtLeader<T>(clock: Clock, call: LeaderRequest<T>): Promise<T> {
  const { forwarded, timeoutMs = defaultTimeoutMs } = call;
  const deadline = clock.monotonicMs() + timeoutMs;
  for (let attempt = 0; ; attempt++) {
    try {
      const localResult = call.executeLocally();
      if (localResult !== undefined) return await localResult;
      const addresses = forwarded ? [] : call.addresses();
      const address = addresses[attempt % Math.max(1, addresses.length)];
      if (address === undefined) throw call.notLeaderError();
      return await call.forwardTo(address, Math.max(1, deadline - clock.monotonicMs()));
    } catch (error) {
      const problem = toKvError(error);
      if (forwarded || !isRetryable(problem) || clock.monotonicMs() > deadline) throw problem;
      await new Promise<void>((resolve) => {
        clock.after(retryMs, resolve);
      });
    }
  }
}

/** After an unknown outcome the caller has to find out whether it was carried out. */
function isRetryable({ code, outcome }: KvError): boolean {
  return outcome === 'notApplied' && (code === 'KV_NOT_LEADER' || code === 'KV_UNAVAILABLE');
}
