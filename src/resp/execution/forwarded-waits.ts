/**
 * The blocking commands that other nodes have forwarded to this one, by their ids.
 *
 * When a client disconnects or is unblocked, its node asks the leader to end the wait, and passes on the leader's answer
 * (rule D66). Cancelling the call instead would lose an element that is already on its way back.
 */
import type { CallContext } from '../../router/unary.js';
import { toMapKey } from '../../shard/values/packed.js';

/** Requests to end a wait that is not here: it has been answered, or it comes later on another connection. */
const unmatchedMax = 10_000;

type Call = Pick<CallContext, 'ended'>;

export class ForwardedWaits {
  private readonly running = new Map<
    string,
    { readonly controller: AbortController; readonly call: Call }
  >();
  private readonly unmatched = new Set<string>();

  /** Returns the function to call when the command is answered. */
  add(id: Uint8Array, controller: AbortController, call: Call): () => void {
    // A command whose call has ended may never be answered. Every call has a deadline, so the oldest are enough to check.
    for (const [name, wait] of this.running) {
      if (!wait.call.ended) break;
      this.running.delete(name);
    }
    const name = toMapKey(id);
    if (this.unmatched.delete(name)) controller.abort();
    this.running.set(name, { controller, call });
    return () => this.running.delete(name);
  }

  end(id: Uint8Array): void {
    const controller = this.running.get(toMapKey(id))?.controller;
    if (controller !== undefined) {
      controller.abort();
      return;
    }
    this.unmatched.add(toMapKey(id));
    const [oldest] = this.unmatched;
    if (this.unmatched.size > unmatchedMax && oldest !== undefined) this.unmatched.delete(oldest);
  }
}
