import { expect } from 'chai';
import {
  createMembership,
  decodeMembership,
  encodeMembership,
  nodeId,
  replicaId,
} from '../../raft/index.js';
import { enterChange } from '../../raft/membership.js';
import { propose, readIndex, withCluster, type Cluster, type ClusterOptions } from './cluster.js';

const voter = { id: replicaId(1), node: nodeId(1) };
const reader = { id: replicaId(4), node: nodeId(4), isReader: true } as const;
const quiet = { raft: { quietTicks: 20 } };

/** Runs a test with three voters, of which node 1 leads, and a reader on node 4. */
function withReader(
  options: ClusterOptions,
  run: (cluster: Cluster) => Promise<void>,
): Promise<void> {
  return withCluster({ ...options, nodes: 4, voters: 3 }, async (cluster) => {
    const group = (await cluster.write('first')).group();
    expect(group.replica).to.equal(1);
    const change = {
      basedOn: group.membership.index,
      addVoters: [],
      addLearners: [reader],
      remove: [],
    };
    await cluster.outcome(new Promise((resolve) => group.changeMembership(change, resolve)));
    await cluster.converge();
    await run(cluster);
  });
}

function fallQuiet(cluster: Cluster): Promise<void> {
  return cluster.until('the voters are quiet', () =>
    [1, 2, 3].every((id) => cluster.node(id).group().status().quiet),
  );
}

describe('a reader in a Raft group', () => {
  it('D665: keeps its flag in the stored membership, and cannot be promoted', () => {
    const membership = createMembership([voter], [reader]);
    const encoded = encodeMembership(membership);
    expect(Buffer.from(encoded).toString('hex')).to.equal(
      '0102 000100000001 0000 000100000004 0000 000100000004 0002 0000000100000001 0000000400000004'.replaceAll(
        ' ',
        '',
      ),
    );
    expect(decodeMembership(encoded)).to.deep.equal(membership);
    const addVoters = [{ id: reader.id, node: reader.node }];
    expect(enterChange(membership, { addVoters, addLearners: [], remove: [] })).to.equal(undefined);
  });

  it('D665: serves reads, but confirms neither a write nor a read for its leader', () =>
    withReader({}, async (cluster) => {
      await cluster.tick(50);
      expect((await cluster.outcome(readIndex(cluster.node(4)))).kind).to.equal('ready');
      const leader = cluster.node(1);
      expect(leader.group().membership.membership.incoming).to.deep.equal([1, 2, 3]);
      expect(leader.group().transferLeadership(reader.id)).to.equal(false);
      for (const id of [2, 3]) cluster.node(id).kill();
      const outcomes = await cluster.outcome(
        Promise.all([propose(leader, 'x'), readIndex(leader)]),
      );
      expect(outcomes.map(({ kind }) => kind)).to.deep.equal(['unknown', 'notReady']);
    }));

  it('D666: lets the group become quiescent while it is away, and catches up when it returns', () =>
    withReader(quiet, async (cluster) => {
      const { term } = cluster.node(1).group();
      await fallQuiet(cluster);
      cluster.node(4).kill();
      await cluster.write('missed');
      await fallQuiet(cluster);
      const { frames } = cluster.network;
      await cluster.tick(100);
      expect(cluster.network.frames).to.equal(frames);
      await cluster.node(4).start();
      await cluster.converge();
      expect(cluster.node(1).group().term).to.equal(term);
    }));

  it('D666: finds its quiescent leader again, and causes no election if it reaches only followers', () =>
    withReader(quiet, async (cluster) => {
      const group = cluster.node(4).group();
      const { term } = group;
      await fallQuiet(cluster);
      cluster.network.filter = (from, to) => (from === 4 && to === 1 ? 'lose' : 'pass');
      group.wakeUp();
      await cluster.tick(100);
      expect(group.leaderNode).to.equal(undefined);
      cluster.network.filter = () => 'pass';
      await cluster.until('it knows the leader', () => group.leaderNode === 1);
      expect(group.term).to.equal(term);
    }));

  it("D666: takes none of the voters' memory for entries in flight", () =>
    withReader({}, async (cluster) => {
      cluster.network.filter = (from) => (from === 4 ? 'lose' : 'pass');
      await cluster.writeMany('entry-', 10, 400);
      const memory = cluster.node(1).running?.host.memory;
      expect(memory?.inflight.bytes).to.equal(0);
      expect(memory?.readerInflight.bytes).to.be.above(4000);
    }));

  it('D666: holds only a bounded log during a slow snapshot', () =>
    withReader({ limits: { durableMarkBytes: 2048, logKeptBytes: 4096 } }, async (cluster) => {
      const countEntries = (): number => {
        const { firstIndex, lastIndex } = cluster.node(1).group().status();
        return lastIndex - firstIndex;
      };
      cluster.network.setNode(reader.node, false);
      await cluster.writeMany('missed-', 40, 400);
      let finish = (): void => undefined;
      const finished = new Promise<void>((resolve) => (finish = resolve));
      cluster.network.onChunk = (chunk) => finished.then(() => chunk);
      cluster.network.setNode(reader.node, true);
      await cluster.until('a snapshot is under way', () => cluster.node(4).group().isRestoring);
      await cluster.writeMany('kept-', 40, 400);
      await cluster.tick();
      expect(countEntries()).to.be.at.least(39);
      await cluster.writeMany('too-many-', 60, 400);
      await cluster.tick();
      expect(countEntries()).to.be.below(20);
      finish();
      await cluster.converge();
    }));
});
