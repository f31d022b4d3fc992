import { expect } from 'chai';
import { mock } from 'node:test';
import {
  MemoryEngine,
  replicaPrefix,
  StateDamaged,
  stateMachineRange,
} from '../../storage/index.js';
import { getNextKey } from '../../storage/keys.js';
import { SimulatedDisk } from '../storage/raft-log/simulated-disk.js';
import { propose, readIndex, withCluster, type Cluster, type ClusterNode } from './cluster.js';
import { Ledger } from './ledger.js';

/** Gives a node a bad block, which only the command `touch` reads. Returns the read of that block. */
function addBadBlock(node: ClusterNode): () => Promise<unknown> {
  const { end } = stateMachineRange(replicaPrefix(node.group().id, node.group().replica));
  const key = Buffer.concat([end, Buffer.from('unused')]);
  node.engine.addBadBlock({ start: key, end: getNextKey(key) });
  node.ledger().onApply = async (commands) => {
    if (commands.some(({ data }) => Buffer.from(data).toString() === 'touch'))
      await node.engine.getMany([key]);
  };
  return () => node.engine.getMany([key]).catch((error: unknown) => error);
}

async function startTrio(cluster: Cluster): Promise<[ClusterNode, ClusterNode, ClusterNode]> {
  const leader = await cluster.write('first');
  await cluster.converge();
  const [first, second] = cluster.followers(leader);
  if (first === undefined || second === undefined) throw new Error('no followers');
  return [leader, first, second];
}

const serves = async (cluster: Cluster, node: ClusterNode): Promise<boolean> =>
  (await cluster.outcome(readIndex(node))).kind === 'ready';

describe('a replica whose read has failed', () => {
  it('D757: leaves service and the lead to an intact voter, and keeps its vote', () =>
    withCluster({}, async (cluster) => {
      const [leader, first] = await startTrio(cluster);
      expect(await addBadBlock(leader)()).to.include({ code: 'KV_UNAVAILABLE' });
      expect(await serves(cluster, leader)).to.equal(false);
      await cluster.until('another node leads', () => !leader.group().isLeader);
      first.kill();
      await cluster.tick(100);
      expect(await cluster.write('second')).not.to.equal(leader);
      expect(leader.fatal).to.equal(undefined);
    }));

  it('D757: serves as the last resort only while no intact voter runs', () =>
    withCluster({}, async (cluster) => {
      const [leader, first, second] = await startTrio(cluster);
      second.kill();
      await addBadBlock(first)();
      await cluster.tick(30);
      expect(await addBadBlock(leader)()).to.include({ code: 'KV_DAMAGED' });
      expect(await cluster.write('second')).to.equal(leader);
      expect(await serves(cluster, leader)).to.equal(true);
      await second.start();
      await cluster.until('the intact node leads', () => second.group().isLeader);
      expect(await serves(cluster, leader)).to.equal(false);
    }));

  it('D757: reports no damage to a client while an intact voter has yet to answer', () =>
    withCluster({}, async (cluster) => {
      const [leader, first, second] = await startTrio(cluster);
      cluster.network.filter = (from) => (from === second.id ? 'lose' : 'pass');
      await cluster.write('second');
      await addBadBlock(leader)();
      await cluster.until('the other node leads', () => first.group().isLeader);
      await cluster.tick(2);
      expect(await addBadBlock(first)()).to.include({ code: 'KV_UNAVAILABLE' });
      cluster.network.filter = () => 'pass';
      await cluster.until('the intact node leads', () => second.group().isLeader);
    }));

  it('D756: passes on the entries that it could not apply', () =>
    withCluster({}, async (cluster) => {
      const [leader, damaged, behind] = await startTrio(cluster);
      addBadBlock(damaged);
      behind.kill();
      for (const text of ['touch', 'later']) await cluster.write(text);
      expect(await damaged.ledger().texts()).to.deep.equal(['first']);
      leader.kill();
      await behind.start();
      await cluster.until('the intact node leads', () => behind.group().isLeader, 1000);
      await cluster.write('last');
      expect(await behind.ledger().texts()).to.deep.equal(['first', 'touch', 'later', 'last']);
      expect(await damaged.ledger().texts()).to.deep.equal(['first']);
      expect(damaged.fatal).to.equal(undefined);
    }));

  it("D756: accepts no entries near the disk's reserve once it has stopped applying", () =>
    withCluster({}, async (cluster) => {
      const [leader, damaged] = await startTrio(cluster);
      damaged.engine.failCompaction(0);
      await cluster.write('halts it');
      await cluster.until('it halts', () => damaged.group().isApplyHalted);
      let isFull = true;
      if (damaged.running) damaged.running.host.refusesBulkData = () => isFull;
      const { lastIndex } = damaged.group().status();
      await cluster.write('second');
      await cluster.tick(10);
      expect(damaged.group().status().lastIndex).to.equal(lastIndex);
      isFull = false;
      await cluster.until(
        'it has the entry',
        () => damaged.group().status().lastIndex === leader.group().status().lastIndex,
      );
    }));

  it('D634: is out of service if the engine has failed while it was being opened', () =>
    withCluster({}, async (cluster) => {
      const [, follower] = await startTrio(cluster);
      follower.kill();
      const load = mock.method(Ledger.prototype, 'load', async () =>
        follower.engine.failCompaction(),
      );
      await follower.start().finally(() => load.mock.restore());
      expect(follower.group()).to.include({ isQuarantined: true });
    }));

  /** Leaves a node with neither a replica nor a readable state. */
  function resetToUnreadable(node: ClusterNode): void {
    node.kill();
    node.disk = new SimulatedDisk();
    node.engine = new MemoryEngine();
    node.engine.addBadBlock({ start: Buffer.of(0), end: Buffer.of(255, 255) });
  }

  it('D849: is created halted as a founder of a new group, and votes', () =>
    withCluster({}, async (cluster) => {
      const damaged = cluster.node(1);
      resetToUnreadable(damaged);
      cluster.node(3).kill();
      await damaged.start();
      expect(damaged.group()).to.include({ isQuarantined: true, isApplyHalted: true });
      await cluster.until('the intact voter leads', () => cluster.node(2).group().isLeader);
      expect((await cluster.outcome(propose(cluster.node(2), 'first'))).kind).to.equal('applied');
      expect(damaged.fatal).to.equal(undefined);
    }));

  it('D849: is not created as the only voter', () =>
    withCluster({ nodes: 1 }, async (cluster) => {
      resetToUnreadable(cluster.node(1));
      const error = await cluster
        .node(1)
        .start()
        .catch((thrown: unknown) => thrown);
      expect(error).to.be.instanceOf(StateDamaged);
    }));

  it('D849: is not created as a learner, which the leader would promote', () =>
    withCluster({ nodes: 3, voters: 2 }, async (cluster) => {
      resetToUnreadable(cluster.node(3));
      const error = await cluster
        .node(3)
        .start()
        .catch((thrown: unknown) => thrown);
      expect(error).to.be.instanceOf(StateDamaged);
    }));

  for (const nodes of [1, 3])
    it(`D764: serves reads and refuses writes if the compactions of all ${nodes} voters have failed`, () =>
      withCluster({ nodes }, async (cluster) => {
        await cluster.write('first');
        await cluster.converge();
        const expectReadOnly = async (): Promise<void> => {
          const findLeader = (): ClusterNode | undefined =>
            cluster.nodes.find((node) => node.group().isLeader);
          for (const node of cluster.nodes) node.engine.failCompaction();
          await cluster.tick(200);
          const leader = findLeader() ?? expect.fail('no replica serves');
          expect(await serves(cluster, leader)).to.equal(true);
          expect(await leader.ledger().texts()).to.deep.equal(['first']);
          const refusal = await cluster.outcome(propose(leader, 'second'));
          expect(refusal).to.deep.equal({ kind: 'notApplied', reason: 'unreadable' });
        };
        await expectReadOnly();
        // The replicas must now replay their logs into engines that are read-only again.
        for (const node of cluster.nodes) node.cutPower(() => 0);
        for (const node of cluster.nodes) await node.start();
        await expectReadOnly();
      }));

  it('D764: cannot be released while its engine is read-only', () =>
    withCluster({ nodes: 1 }, async (cluster) => {
      const node = await cluster.write('first');
      node.engine.failCompaction(4096);
      const hosted = node.running?.host.allGroups()[0] ?? expect.fail('the node does not run');
      expect(() => hosted.forgetReadFailure()).to.throw('restart the node');
      // A released replica would accept writes until its buffer is full, and then stop serving reads.
      for (let n = 0; n < 3; n++) await cluster.outcome(propose(node, 'x'.repeat(4096)));
      expect(await serves(cluster, node)).to.equal(true);
    }));

  it('D764: keeps the log of the entries that a read-only engine has only in memory', () =>
    withCluster({}, async (cluster) => {
      const [, damaged] = await startTrio(cluster);
      damaged.engine.failCompaction();
      const { firstIndex } = damaged.group().status();
      for (let n = 0; n < 40; n++) await cluster.write('x'.repeat(4096));
      await cluster.converge();
      expect(damaged.group().isApplyHalted).to.equal(false);
      expect(damaged.group().status()).to.include({ firstIndex });
    }));

  it('D758: refuses an unreadable write for good, if it is the only member', () =>
    withCluster({ nodes: 1 }, async (cluster) => {
      const node = await cluster.write('first');
      Object.assign(node.ledger(), { hasUnfinishedBatch: false });
      addBadBlock(node);
      expect((await cluster.outcome(propose(node, 'touch'))).kind).to.equal('notApplied');
      await cluster.until('it serves', () => !node.group().isRestoring);
      node.cutPower(() => 0);
      await node.start();
      await cluster.write('second');
      expect(await node.ledger().texts()).to.deep.equal(['first', 'second']);
    }));

  it('D758: discards no entry that another member has', () =>
    withCluster({}, async (cluster) => {
      const [leader, first] = await startTrio(cluster);
      Object.assign(leader.ledger(), { hasUnfinishedBatch: false });
      addBadBlock(leader);
      expect((await cluster.outcome(propose(leader, 'touch'))).kind).not.to.equal('notApplied');
      await cluster.tick(100);
      expect(await first.ledger().texts()).to.deep.equal(['first', 'touch']);
      expect(leader.group().appliedIndex).to.be.below(first.group().appliedIndex);
    }));
});
