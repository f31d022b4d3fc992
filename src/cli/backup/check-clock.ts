/** Checks the clock from which a restore or a promotion takes its revisions, before either changes anything. */
import { retryFirstCall } from '../../backup/restoring/call-retries.js';
import { findAnsweringNode } from '../../backup/restoring/restore.js';
import type { QuorateClient } from '../../client/index.js';
import { processClock, type Clock } from '../../runtime/clock.js';
import {
  clockToleranceMs,
  createClockError,
  requireClockAfter,
  toRevisionFloor,
} from '../../slots/revision-floor.js';

export interface ClockFlags {
  readonly trustClock?: boolean;
}

export interface ClockCheck extends ClockFlags {
  readonly endpoints: readonly string[];
  /** When the state from which the cluster continues was saved, in Unix milliseconds. */
  readonly takenMs: number;
}

/** Rejects with UsageError if the clock is implausible, or if the saved state or a node contradicts it. */
export async function checkClock(
  client: Pick<QuorateClient, 'status'>,
  { endpoints, takenMs, trustClock }: ClockCheck,
  clock: Pick<Clock, 'wallMs'> = processClock,
): Promise<void> {
  const beforeMs = clock.wallMs();
  toRevisionFloor(beforeMs);
  if (trustClock === true) return;
  requireClockAfter(beforeMs, takenMs, 'the state was saved');
  const { endpoint, status } = await retryFirstCall(() => findAnsweringNode(client, endpoints), {});
  const afterMs = clock.wallMs();
  const nodeMs = status.wallMs ?? afterMs;
  if (nodeMs < beforeMs - clockToleranceMs || nodeMs > afterMs + clockToleranceMs)
    throw createClockError(
      afterMs,
      `differs from that of ${endpoint}, ${new Date(nodeMs).toISOString()}`,
    );
}
