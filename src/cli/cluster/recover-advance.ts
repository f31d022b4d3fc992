/** Implements `quorate recover advance`, for the slots that a forced recovery below cluster level 9 could not raise. */
import type { QuorateClient } from '../../client/index.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import { formatSpans, iterateSlots, toSortedSpans } from '../../slots/slot-spans.js';
import type { ClientFlags } from '../options.js';
import { formatCount, printJson, Unhealthy } from '../output.js';
import { awaitsPromotion } from '../../overview/overview.js';
import { UsageError } from '../../runtime/command-errors.js';
import { processClock } from '../../runtime/clock.js';
import { pollUntil } from '../../runtime/retry.js';

const pollIntervalMs = 200;

/**
 * Asks every shard to advance the slots that it owns, until all slots are advanced. The shards
 * decide, because a recovered metadata group may have missed a migration or a pin.
 */
export async function runAdvance(
  client: Pick<QuorateClient, 'topology' | 'advanceRevisions'>,
  flags: Pick<ClientFlags, 'output'>,
  waitMs: number,
): Promise<void> {
  if (awaitsPromotion(await client.topology()))
    throw new UsageError('a standby needs no advance, because its promotion raises the revisions');
  const advanced = new Set<Slot>();
  let left: Slot[] = [];
  await pollUntil(processClock, { intervalMs: pollIntervalMs, timeoutMs: waitMs }, async () => {
    const { shards, pins } = await client.topology();
    for (const { shardId } of shards) {
      const skippedSlots = [...toSortedSpans(advanced)];
      const { advancedSlots } = await client.advanceRevisions({ shardId, skippedSlots });
      for (const slot of iterateSlots(advancedSlots)) advanced.add(slot);
    }
    const all = [
      { first: 0, last: slotCount - 1 },
      ...pins.map(({ slot }) => ({ first: slot, last: slot })),
    ];
    left = [...iterateSlots(all)].filter((slot) => !advanced.has(slot));
    return left.length === 0;
  });
  if (left.length > 0)
    throw new Unhealthy(
      `slots ${formatSpans(toSortedSpans(left))} are moving or locked, and were not advanced: wait for their migration or ` +
        'cancel it (quorate migration list), or for their locks (quorate cluster check), then repeat this command',
    );
  if (flags.output === 'json') printJson({ advancedSlots: advanced.size });
  else process.stdout.write(`advanced the revisions of ${formatCount(advanced.size)} slots\n`);
}
