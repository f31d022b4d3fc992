import { expect } from 'chai';
import { propose, quickRaft, tickMs, withCluster, type Cluster } from './cluster.js';

const busy = { raft: { busyAfter: 3, quietTicks: 20 } };
const ticks = 3 * quickRaft.electionTicks;

/** Commits five entries in each tick, and returns how many of them one follower did not apply at once. */
async function countLateEntries(cluster: Cluster, expeditedMs: number): Promise<number> {
  const leader = await cluster.leader();
  const follower = cluster.followers(leader)[0]?.group();
  if (follower === undefined) throw new Error('no follower');
  follower.expediteCommits(expeditedMs);
  let late = 0;
  for (let n = 1; n <= 5 * ticks; n++) {
    await cluster.outcome(propose(leader, `w${n}`));
    await cluster.clock.settle();
    if (follower.appliedIndex < leader.group().appliedIndex) late++;
    if (n % 5 === 0) await cluster.tick();
  }
  return late;
}

describe('a follower of a busy group for which a client waits', () => {
  it('D970: applies each entry at once, and applies in bulk again after the wait', () =>
    withCluster(busy, async (cluster) => {
      await cluster.write('first');
      expect(await countLateEntries(cluster, ticks * tickMs)).to.equal(0);
      expect(await countLateEntries(cluster, 0)).to.be.above(ticks);
    }));

  it('D970: asks twice per election timeout, and lets the group become quiet', () =>
    withCluster(busy, async (cluster) => {
      await cluster.write('first');
      let requests = 0;
      cluster.network.filter = (_from, _to, { message }) => {
        if (message.type === 'readIndex') requests++;
        return 'pass';
      };
      await countLateEntries(cluster, Infinity);
      await cluster.until('all replicas are quiet', () =>
        cluster.nodes.every((node) => node.group().status().quiet),
      );
      expect(requests).to.equal(6);
    }));
});
