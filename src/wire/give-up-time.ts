/**
 * Decides when a request stops waiting and retrying. A write that is in flight at its deadline has an
 * unknown outcome, so every layer gives up earlier, while its own error can still reach the caller.
 * For example, a node retries a request of 10 s for 9 s. If its last attempt starts
 * then, the leader waits 750 ms for a locked slot, and has 250 ms to say that nothing was applied.
 */

const marginShare = 0.25;
const marginMsMax = 1000;

/** Returns the time at which a wait that begins at `startMs` ends. */
export function findGiveUpMs(startMs: number, deadlineMs = Infinity): number {
  return deadlineMs - Math.ceil(Math.min((deadlineMs - startMs) * marginShare, marginMsMax));
}
