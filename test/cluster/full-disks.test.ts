import { expect } from 'chai';
import { shardId, withShardCluster, type ShardCluster } from './shard-cluster.js';

/** Leadership transfers are at least three seconds apart, so this duration allows two attempts. */
const handOverTicks = 700;

const leadingNode = (cluster: ShardCluster): number | undefined => cluster.leader?.id;

/** Returns whether the shard has disk space, as reported by its leader. */
function hasRoom(cluster: ShardCluster): boolean | undefined {
  return cluster.leader?.running?.shards.hasDiskCapacity(shardId);
}

describe('a shard with replicas on nearly full disks', () => {
  it('moves leadership to a replica with free space, and back to the preferred replica once that has space', () =>
    withShardCluster({}, async (cluster) => {
      const [first, second, third] = cluster.replicas.map(({ node }) => node);
      if (first === undefined || second === undefined || third === undefined)
        throw new Error('a shard without three replicas');
      await cluster.until('its first replica leads', () => leadingNode(cluster) === first);
      cluster.fullDisks.add(first).add(second);
      await cluster.until('the one with room leads', () => leadingNode(cluster) === third);
      // Leadership does not return to a node with a full disk.
      const term = cluster.leader?.shard?.group.term;
      await cluster.write(5);
      await cluster.tick(handOverTicks);
      expect(cluster.leader?.shard?.group.term).to.equal(term);
      cluster.fullDisks.clear();
      await cluster.until('its first replica leads again', () => leadingNode(cluster) === first);
      expect(await cluster.read()).to.deep.equal(cluster.written);
    }));

  it('accepts writes while a majority has space, and keeps its leader when none has', () =>
    withShardCluster({}, async (cluster) => {
      const nodes = cluster.replicas.map(({ node }) => node);
      await cluster.until('its first replica leads', () => leadingNode(cluster) === nodes[0]);
      const found: (boolean | undefined)[] = [hasRoom(cluster)];
      for (const node of nodes) {
        cluster.fullDisks.add(node);
        found.push(hasRoom(cluster));
      }
      expect(found).to.deep.equal([true, true, false, false]);
      const term = cluster.leader?.shard?.group.term;
      await cluster.tick(handOverTicks);
      expect(cluster.leader?.shard?.group.term).to.equal(term);
      // The disk of a node without a replica does not matter.
      cluster.fullDisks.clear();
      cluster.fullDisks.add(cluster.spare.id);
      expect(hasRoom(cluster)).to.equal(true);
    }));
});
