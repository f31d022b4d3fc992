/** Transfers the leadership of a random group to another replica, as an operator would. */
import { tryRequest, type Fault, type NemesisContext, type Nemesis } from './nemesis.js';
import type { Random } from '../random.js';

export const leaderTransferNemesis: Nemesis = {
  name: 'transfer',
  holdMs: [0, 500],
  gapMs: [1000, 5000],
  probe: () => Promise.resolve(undefined),
  inject: injectLeaderTransfer,
};

async function injectLeaderTransfer(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster } = context;
  const leaders = await cluster.leaders();
  if (leaders.size === 0) return undefined;
  const group = random.pick([...leaders.keys()]);
  const before = leaders.get(group);
  const moved = await tryRequest(() =>
    cluster.admin.transferLeader({ groupId: group }, { timeoutMs: 5000 }),
  );
  return {
    what: 'transfer of leadership',
    target: group === 0 ? 'metadata' : `shard ${group}`,
    heal: () => Promise.resolve(),
    verifyEffect: () => Promise.resolve(moved !== undefined && moved.leaderNode !== before),
  };
}
