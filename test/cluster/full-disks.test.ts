import { expect } from 'chai';
import { itWithAllCases } from '../support/cases.js';
import { shardId, withShardCluster, type ShardCluster, type ShardNode } from './shard-cluster.js';

/** Leadership transfers are at least three seconds apart, so this duration allows two attempts. */
const handOverTicks = 700;

const leadingNode = (cluster: ShardCluster): number | undefined => cluster.leader?.id;

/** Returns whether the shard has disk space, as reported by its leader. */
function hasRoom(cluster: ShardCluster): boolean | undefined {
  return cluster.leader?.running?.shards.hasDiskCapacity(shardId);
}

function findFullVoter(cluster: ShardCluster): number | undefined {
  return cluster.leader?.running?.shards.findFullVoter(shardId);
}

function countInstalls(node: ShardNode): number | undefined {
  return node.shard?.group.getStats()['snapshotsInstalled'];
}

/** Stops a follower, and writes until it needs a snapshot. */
async function stopFollowerBehindLog(cluster: ShardCluster): Promise<ShardNode> {
  const follower = cluster.node(cluster.replicas[2]?.node ?? 0);
  follower.kill();
  await cluster.write(40);
  return follower;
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

  for (const [source, writes] of [
    ['log', 0],
    ['snapshot', 30],
  ] as const)
    it(`D232: sends a new replica no ${source} until its disk has room`, () =>
      withShardCluster({ replicas: 1 }, async (cluster) => {
        await cluster.write(writes);
        const { spare } = cluster;
        cluster.fullDisks.add(spare.id);
        cluster.replace(cluster.node(leadingNode(cluster) ?? 0), spare);
        await cluster.tick(300);
        await cluster.write(1);
        expect(spare.shard?.group.status().lastIndex).to.equal(0);
        expect(findFullVoter(cluster)).to.equal(undefined);
        cluster.fullDisks.clear();
        await cluster.until('the replica has moved', () => cluster.isAsWanted);
        expect(await cluster.read()).to.deep.equal(cluster.written);
      }));

  itWithAllCases(
    'D231: refuses a snapshot and keeps its data, and gets no other offer until it has room',
    () =>
      withShardCluster({}, async (cluster) => {
        const follower = await stopFollowerBehindLog(cluster);
        cluster.fullDisks.add(follower.id);
        await follower.start();
        const countOffers = (): number | undefined =>
          cluster.leader?.shard?.group.getStats()['snapshotsSent'];
        await cluster.tick(100);
        const offers = countOffers();
        await cluster.tick(handOverTicks);
        expect(countOffers()).to.equal(offers).and.to.be.above(0);
        expect(countInstalls(follower)).to.equal(0);
        expect(follower.shard?.group.isRestoring).to.equal(false);
        cluster.fullDisks.clear();
        await cluster.until('it is installed', () => countInstalls(follower) === 1);
      }),
  );

  it('D231: abandons a snapshot that fills the disk, and deletes the partial copy', () =>
    withShardCluster({}, async (cluster) => {
      const follower = await stopFollowerBehindLog(cluster);
      const { engine } = follower;
      const runTask = engine.runTask.bind(engine);
      // The disk becomes full when the first chunk is written.
      engine.runTask = (...args) => {
        cluster.fullDisks.add(follower.id);
        engine.runTask = runTask;
        return runTask(...args);
      };
      await follower.start();
      await cluster.tick(100);
      expect([countInstalls(follower), follower.fatal]).to.deep.equal([0, undefined]);
      const pairs = await follower.pairsOf(follower.shard?.group.replica ?? 0);
      expect(pairs.length, 'only markers remain').to.be.within(1, 3);
      cluster.fullDisks.clear();
      await cluster.until('it is installed', () => countInstalls(follower) === 1);
    }));

  it('D233: refuses migrations and restores for one full voter, unless that is down', () =>
    withShardCluster({}, async (cluster) => {
      const follower = cluster.node(cluster.replicas[2]?.node ?? 0);
      cluster.fullDisks.add(follower.id);
      expect([hasRoom(cluster), findFullVoter(cluster)]).to.deep.equal([true, follower.id]);
      follower.kill();
      await cluster.until('it no longer counts', () => findFullVoter(cluster) === undefined);
    }));
});
