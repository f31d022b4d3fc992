/** Interrupts the key journals of a simulated cluster in the ways that the other faults do not. */
import { getJournalPolicy } from '../../../src/node/journal-policy.js';
import { KvError } from '../../../src/runtime/errors.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { SimRandom } from '../random.js';
import { ClientCalls, put } from './clients/client-calls.js';
import type { NodeOperator } from './node-operator.js';
import type { NodeWorld } from './sim-node.js';

const place = 931;
/** No other workload uses this hash tag. */
const flushedTag = '{flushed}';

/** Reports a backup schedule, which switches the key journals on or off. */
export function reportSchedule(operator: NodeOperator, hasPoints: boolean): Promise<void> {
  const report = { kind: 'recordBackup', name: '', takenMs: 0, intervalMs: 3_600_000, failure: '' };
  return operator.insist({ ...report, ...(hasPoints && { pointIntervalMs: 1000 }) });
}

/** Switches the journals off for a while, or makes one node's overflow, until the fault phase ends. */
export async function interruptJournals(
  world: NodeWorld,
  operator: NodeOperator,
  random: SimRandom,
): Promise<void> {
  for (;;) {
    await operator.pause(random.between(1000, 6000));
    if (!world.isStormy) return;
    if (random.chance(0.4)) {
      await reportSchedule(operator, false);
      await operator.pause(random.between(0, 1500));
      await reportSchedule(operator, true);
      continue;
    }
    // The setting cannot be this low, and the node's next topology restores the limit.
    const node = random.pick(world.nodes);
    const components = node?.port?.components;
    if (node === undefined || components === undefined) continue;
    const policy = getJournalPolicy(components.view.topology, node.id);
    components.journals.setPolicy({ ...policy, bytesMax: random.integer(0, 4000) });
  }
}

/** Fills a slot and flushes it, again and again, until the fault phase ends. */
export async function flushSlot(world: NodeWorld, random: SimRandom): Promise<void> {
  const calls = new ClientCalls(world, place, random.split());
  const slot = slotOf(Buffer.from(flushedTag));
  const ignoreRefusal = (error: unknown): void => {
    if (!(error instanceof KvError)) world.fail(error);
  };
  for (let n = 0; world.isStormy; n++) {
    const key = Buffer.from(`${flushedTag}${n}`);
    const options = { key, isRead: false, withinMs: 2000 };
    await calls.call(put, { key, value: key }, options).catch(ignoreRefusal);
    await calls.pause(random.between(0, 200));
    if (!random.chance(0.1)) continue;
    // The simulated nodes do not serve FLUSHALL. The flush is not awaited, because its node may die.
    for (const { port } of world.nodes.filter(({ isWell }) => isWell))
      for (const { group, shard } of port?.components.shards.all() ?? [])
        if (group.isLeader) shard.flush([{ first: slot, last: slot }]).catch(ignoreRefusal);
  }
}
