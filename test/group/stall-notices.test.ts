import { expect } from 'chai';
import { noticeLifetimeMs, stallMsMin, StallNotices } from '../../src/group/stall-notices.js';
import { quickRaft, tickMs, withCluster, type Cluster, type ClusterNode } from './cluster.js';

const { electionTicks, heartbeatTicks } = quickRaft;

/** Silences a leader that has reported a stall, and counts the ticks until a follower gives up on it. */
async function measurePatience(
  afterNotice: (cluster: Cluster, leader: ClusterNode) => Promise<void> | void,
): Promise<number> {
  let ticks = 0;
  await withCluster({ seed: 1 }, async (cluster) => {
    const leader = await cluster.write('x');
    const followers = cluster.followers(leader);
    for (const { running } of followers) running?.transport.receiver?.onStallNotice?.(leader.id);
    await afterNotice(cluster, leader);
    cluster.network.filter = (from) => (from === leader.id ? 'lose' : 'pass');
    await cluster.until('a follower campaigns', () => {
      ticks++;
      return followers.some((node) => node.group().leaderNode !== leader.id);
    });
  });
  return ticks - 1;
}

describe('R82: a stall notice', () => {
  const patientTicksMin = 2 * electionTicks - heartbeatTicks;

  it('doubles the election timeout of the followers', async () => {
    expect(await measurePatience(() => undefined)).to.be.within(patientTicksMin, 4 * electionTicks);
  });

  it('ends with the connection, and after its lifetime', async () => {
    const afterCrash = await measurePatience(({ network }, { id }) => network.setNode(id, false));
    const later = await measurePatience((cluster) => cluster.tick(noticeLifetimeMs / tickMs));
    expect(Math.max(afterCrash, later)).to.be.below(patientTicksMin);
  });

  it('follows a late tick, at most once a second, and never an idle period', () => {
    let nowMs = 0;
    const notices = new StallNotices({ monotonicMs: () => nowMs }, tickMs);
    const tickLate = (delayMs: number): boolean => {
      nowMs += tickMs + delayMs;
      return notices.recordTick();
    };
    const delays = [5000, stallMsMin - 1, stallMsMin, 500, 500];
    expect(delays.map(tickLate)).to.deep.equal([false, false, true, false, true]);
    notices.onTicksStopped();
    expect(tickLate(5000)).to.equal(false);
  });
});
