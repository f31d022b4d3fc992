/**
 * Tracks the blocking commands that other nodes have forwarded to this leader, by wait id.
 *
 * When a client disconnects or is unblocked, its node asks the leader to end the wait, and passes
 * on the leader's reply (rule D66). Cancelling the RPC instead would lose an element that has been
 * popped and is already in transit.
 */
import type { CallContext } from '../../router/calls/unary.js';
import { toMapKey } from '../../runtime/bytes.js';
import { TransientMap } from '../../runtime/transient-map.js';

/**
 * The most ids that are remembered from requests to end an unknown wait. A wait is unknown if its
 * command has already finished, or has not arrived yet because it uses another connection.
 */
const unmatchedAbortIdsMax = 10_000;

type RpcStatus = Pick<CallContext, 'ended'>;

export class ForwardedBlockingCommands {
  private readonly waitsById = new TransientMap<
    string,
    { readonly controller: AbortController; readonly call: RpcStatus }
  >();
  private readonly unmatchedAbortIds = new Set<string>();

  /** Registers a blocked command. Returns the function to call when the command is answered. */
  add(id: Uint8Array, controller: AbortController, call: RpcStatus): () => void {
    // A command whose RPC has ended may never be answered, so its entry is removed here. Every RPC
    // has a deadline, so checking the oldest entries is enough.
    for (const [mapKey, wait] of this.waitsById) {
      if (!wait.call.ended) break;
      this.waitsById.delete(mapKey);
    }
    const mapKey = toMapKey(id);
    if (this.unmatchedAbortIds.delete(mapKey)) controller.abort();
    this.waitsById.set(mapKey, { controller, call });
    return () => this.waitsById.delete(mapKey);
  }

  abortWait(id: Uint8Array): void {
    const controller = this.waitsById.get(toMapKey(id))?.controller;
    if (controller !== undefined) {
      controller.abort();
      return;
    }
    this.unmatchedAbortIds.add(toMapKey(id));
    const [oldest] = this.unmatchedAbortIds;
    if (this.unmatchedAbortIds.size > unmatchedAbortIdsMax && oldest !== undefined)
      this.unmatchedAbortIds.delete(oldest);
  }
}
