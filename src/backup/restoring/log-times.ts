/**
 * The log times of a saved state. A slot's log time is that of its shard in the source cluster, and decides
 * which of its keys have expired. A new shard takes the highest log time of its slots.
 */
import type { TopologyReply } from '../../../proto/messages.js';
import { formatDuration } from '../../overview/format.js';
import { UsageError } from '../../runtime/command-errors.js';
import { slotCount } from '../../slots/slot.js';

/** Keys may expire this much earlier. It is the default limit of a migration. */
const spreadMsMax = 2000;

export interface ExpiryFlags {
  /** The operator accepts that keys expire early, rather than wait. */
  readonly acceptEarlyExpiry?: boolean;
}

/** Neighbouring hash slots with one log time, in Unix milliseconds. */
export type LogTimeRange = readonly [first: number, last: number, logTimeMs: number];

/** Joins hash slots, which must be in ascending order, into ranges. Slots that were never written have the time 0. */
export function joinLogTimes(
  slots: readonly { readonly slot: number; readonly logTimeMs: number }[],
): readonly LogTimeRange[] {
  const ranges: [number, number, number][] = [];
  for (const { slot, logTimeMs } of slots) {
    const last = ranges.at(-1);
    if (last?.[2] === logTimeMs) last[1] = slot;
    else if (logTimeMs > 0) ranges.push([slot, slot, logTimeMs]);
  }
  return ranges;
}

/** Returns the log time of every hash slot. */
export function expandLogTimes(ranges: readonly LogTimeRange[]): Float64Array {
  const times = new Float64Array(slotCount);
  for (const [first, last, logTimeMs] of ranges) times.fill(logTimeMs, first, last + 1);
  return times;
}

/**
 * Throws UsageError if keys could expire early because some of these log times are in the future. It
 * ignores which slots will share a shard, so that it can precede the creation of the cluster.
 */
export function rejectEarlyExpiry(
  logTimesMs: readonly number[],
  nowMs: number,
  { acceptEarlyExpiry }: ExpiryFlags,
): void {
  const times = logTimesMs.filter((ms) => ms > 0).map((ms) => Math.max(ms, nowMs));
  const highestMs = times.reduce((a, b) => Math.max(a, b), nowMs);
  const spreadMs = highestMs - times.reduce((a, b) => Math.min(a, b), highestMs);
  if (spreadMs <= spreadMsMax || acceptEarlyExpiry === true) return;
  throw new UsageError(
    `a clock of the source was ahead, so keys with a TTL may expire up to ${formatDuration(spreadMs)} early: ` +
      `repeat this command after ${new Date(highestMs).toISOString()}, or add --accept-early-expiry`,
  );
}

/** Returns a warning for each shard in which the log time of some slots would make the keys of others expire early. */
export function describeLogTimeSpreads(
  { slots, shards }: Pick<TopologyReply, 'slots' | 'shards'>,
  ranges: readonly LogTimeRange[],
  nowMs: number,
): readonly string[] {
  return shards.flatMap(({ shardId }) => {
    const own = slots.filter((each) => each.shardId === shardId);
    // An idle shard's log time is old, which does no harm, because the new shard has a clock.
    const times = ranges
      .filter(([first, last]) => own.some((each) => each.first <= last && first <= each.last))
      .map(([, , logTimeMs]) => Math.max(logTimeMs, nowMs));
    const spreadMs = Math.max(...times) - Math.min(...times);
    if (spreadMs <= spreadMsMax) return [];
    return `warning: shard ${shardId} gets slots whose log times differ by ${formatDuration(spreadMs)}, because a clock of the source was ahead: some of its keys expire that much earlier`;
  });
}
