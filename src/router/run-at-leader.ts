/** What only the leader of a group can do, asked for at any node. */
import type { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import { toKvError } from '../wire/status.js';

/** How often, and how long, a call looks for a leader, ms. */
export const retryMs = 100;
const patienceMs = 5000;

export interface CallAtLeader<T> {
  /** Another node has passed the call on: this one does not pass it on again (rule D41). */
  readonly forwarded: boolean;
  /** For all attempts together. */
  readonly withinMs?: number;
  /** Carries the call out on this node; undefined if it does not lead the group. */
  here(): Promise<T> | undefined;
  /** Asks another node, which has `leftMs` for its answer. */
  there(address: string, leftMs: number): Promise<T>;
  /** Client addresses of the nodes that have the group, the best guess first. */
  addresses(): readonly string[];
  /** The error when no address is known. */
  notLeader(): KvError;
}

/**
 * Carries the call out here if this node leads, else at the node that does, one hop. Tries again while there is
 * no leader and an attempt surely had no effect. Rejects with KvError.
 */
export async function atLeader<T>(clock: Clock, call: CallAtLeader<T>): Promise<T> {
  const { forwarded, withinMs = patienceMs } = call;
  const deadline = clock.monotonicMs() + withinMs;
  for (let turn = 0; ; turn++) {
    try {
      const own = call.here();
      if (own !== undefined) return await own;
      const addresses = forwarded ? [] : call.addresses();
      const address = addresses[turn % Math.max(1, addresses.length)];
      if (address === undefined) throw call.notLeader();
      return await call.there(address, Math.max(1, deadline - clock.monotonicMs()));
    } catch (error) {
      const problem = toKvError(error);
      if (forwarded || !mayRepeat(problem) || clock.monotonicMs() > deadline) throw problem;
      await new Promise<void>((resolve) => {
        clock.after(retryMs, resolve);
      });
    }
  }
}

/** After an unknown outcome the caller has to find out whether it was carried out. */
function mayRepeat({ code, outcome }: KvError): boolean {
  return outcome === 'notApplied' && (code === 'KV_NOT_LEADER' || code === 'KV_UNAVAILABLE');
}
