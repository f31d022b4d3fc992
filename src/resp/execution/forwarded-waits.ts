/**
 * Tracks the blocking commands that other nodes have forwarded to this leader, by wait id.
 *
 * When a client disconnects or is unblocked, its node asks the leader to end the wait, and passes
 * on the leader's reply. Cancelling the RPC instead would lose an element that has been
 * popped and is already in transit.
 */
import { toMapKey } from '../../runtime/bytes.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import { TransientMap } from '../../runtime/transient-map.js';

/**
 * The most ids that are remembered from requests to end an unknown wait. A wait is unknown if its
 * command has already finished, or has not arrived yet because it uses another connection.
 */
const unmatchedAbortIdsMax = 10_000;

export class ForwardedBlockingCommands {
  private readonly waitsById = new TransientMap<string, AbortController>();
  private readonly unmatchedAbortIds = new Set<string>();

  /** Registers a blocked command. Returns the function to call when the command is answered. */
  add(id: Uint8Array, controller: AbortController, call: EndSignal): () => void {
    const mapKey = toMapKey(id);
    if (this.unmatchedAbortIds.delete(mapKey)) controller.abort();
    this.waitsById.set(mapKey, controller);
    // A retry may have registered the same id again.
    const forget = (): void => {
      if (this.waitsById.get(mapKey) === controller) this.waitsById.delete(mapKey);
    };
    // A command whose call has ended may never be answered.
    call.onEnded(forget);
    return forget;
  }

  abortWait(id: Uint8Array): void {
    const controller = this.waitsById.get(toMapKey(id));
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
