import { expect } from 'chai';
import { groupId } from '../../raft/index.js';
import { withCluster } from './cluster.js';

const group = groupId(1);

describe('D07: a node that knows that a Raft group was force-recovered (restarted from one survivor)', () => {
  it('tells the old members that they are outdated, so that none of them leads, even if it has no replica itself', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('old');
      const leader = await cluster.leader();
      const [gone, other] = cluster.followers(leader);
      if (gone?.running === undefined || other === undefined) throw new Error('two followers');
      const { host } = gone.running;
      await cluster.outcome(host.removeGroup(group));
      await cluster.tick(100);
      // A group that was never recovered gets no such notification.
      expect(leader.group().status().outdatedBy + other.group().status().outdatedBy).to.equal(0);
      await cluster.leader();

      host.getKnownGeneration = (id) => (id === group ? 7 : 0);
      await cluster.until('both have heard', () =>
        [leader, other].every((node) => node.group().status().outdatedBy === 7),
      );
      expect([leader, other].map((node) => node.group().isLeader)).to.deep.equal([false, false]);
      await cluster.tick(100);
      expect([leader, other].map((node) => node.group().isLeader)).to.deep.equal([false, false]);
    }));
});
