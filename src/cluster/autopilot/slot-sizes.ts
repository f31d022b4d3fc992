/** Measures slots for the splits and rebalances that operators ask for. */
import type { ShardFiguresReply } from '../../../proto/messages.js';
import type { Clock } from '../../runtime/clock.js';
import { toSlotSizes } from '../../overview/large-slots.js';
import type { SlotWeights } from '../../slots/slot-weights.js';
import { fetchEach, type FigureSource } from './sampler.js';

/**
 * The time limit for measuring. No further shard is asked after it, because the operator's request
 * is waiting.
 */
const measureMsMax = 5000;

export interface MeasuredSlots {
  /** The size of each slot in bytes. The map is empty if any shard has not answered. */
  readonly sizes: SlotWeights;
  /** Contains a warning for the operator if a shard has not answered. */
  readonly warnings: readonly string[];
}

export async function measureSlots(
  { fetchSlots }: Pick<FigureSource, 'fetchSlots'>,
  clock: Clock,
  shards: readonly number[],
): Promise<MeasuredSlots> {
  const deadlineMs = clock.monotonicMs() + measureMsMax;
  const replies = await fetchEach(shards, async (shard) =>
    clock.monotonicMs() < deadlineMs ? await fetchSlots(shard) : undefined,
  );
  return toMeasuredSlots(shards, replies);
}

export function toMeasuredSlots(
  shards: readonly number[],
  replies: ReadonlyMap<number, ShardFiguresReply | undefined>,
): MeasuredSlots {
  const silent = shards.find((shard) => replies.get(shard) === undefined);
  if (silent === undefined)
    return {
      sizes: toSlotSizes([...replies.values()].flatMap((reply) => reply?.slots ?? [])),
      warnings: [],
    };
  const warning = `Shard ${silent} has not reported its size, so this plan counts slots instead of bytes.`;
  return { sizes: new Map(), warnings: [warning] };
}
