/** Migrates the slots that the workloads of an upgrade test use, between leaders of chosen versions. */
import { expect } from 'chai';
import { slotOf } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';

/** Lists the slots of a shard that hold strings. */
async function listUsedSlots({ admin }: LocalCluster, shard: number): Promise<readonly number[]> {
  const owned = (await admin.topology()).slots.filter(({ shardId }) => shardId === shard);
  const used = new Set<number>();
  for await (const { kvs = [] } of admin.scan({ keysOnly: true }))
    for (const { key } of kvs) used.add(slotOf(key));
  return [...used].filter((slot) => owned.some(({ first, last }) => first <= slot && slot <= last));
}

/**
 * Moves the used slots of shard 1 to shard 2 and back, and calls `afterMove` each time. The leader of
 * the source drives a migration, so each of the two `leaders` drives one, and is the target of the other.
 */
export async function migrateBothWays(
  cluster: LocalCluster,
  leaders: readonly [ofShard1: number, ofShard2: number],
  afterMove: () => Promise<void>,
): Promise<void> {
  const quorate = new QuorateCommand(cluster.endpoints);
  const slots = await listUsedSlots(cluster, 1);
  expect(slots).to.not.deep.equal([]);
  for (const target of [2, 1]) {
    for (const [n, node] of leaders.entries())
      await quorate.expect(`shard transfer-leader ${n + 1} --to ${node} --timeout 45s`, 0, /./);
    await quorate.expect(
      `migration start --slots ${slots.join()} --to ${target} --wait`,
      0,
      /done/,
    );
    expect(await listUsedSlots(cluster, target)).to.include.members([...slots]);
    await afterMove();
  }
}
