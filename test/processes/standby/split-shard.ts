import { slotOf } from '../../../src/slots/slot.js';
import { isFullSize } from '../../support/cases.js';
import { bytes } from '../support/fixture.js';
import type { Site } from '../support/recovery-sites.js';

/**
 * Splits a shard of a cluster with two shards and three nodes. The small size splits a new shard that
 * has only the slots of `keys`, because moving thousands of empty slots is expensive.
 */
export async function splitShard({ quorate }: Site, keys: readonly string[]): Promise<void> {
  if (!isFullSize) {
    const slots = new Set(keys.map((key) => slotOf(bytes(key))));
    await quorate.expect('shard create --replicas 3 --timeout 45s', 0, /shard 3/);
    const move = `migration start --slots ${[...slots].join()} --to 3 --wait --timeout 45s`;
    await quorate.expect(move, 0, /./);
  }
  const split = `shard split ${isFullSize ? 1 : 3} --wait --timeout 45s`;
  await quorate.expect(split, 0, /all slots have moved/);
}
