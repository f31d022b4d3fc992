import { expect } from 'chai';
import { groupId } from '../../raft/index.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { LogMemory } from '../../src/group/log-memory.js';
import { propose, withCluster, type ClusterNode, type ClusterOptions } from './cluster.js';

const poolBytes = 64 * KiB;
const entryBytes = 4 * KiB;
const text = 'x'.repeat(entryBytes);
/** The limits of a single group are so high that only those of the node matter. */
const roomy = { groups: 8, raft: { windowBytesMax: MiB }, limits: { logKeptBytes: MiB } };
const memory = { entryCacheBytes: poolBytes, proposalBytes: poolBytes, peerOutputBytes: poolBytes };
const options: ClusterOptions = { ...roomy, memory };

function readPool(node: ClusterNode, name: 'cached' | 'pending' | 'inflight'): number {
  return node.running?.host.memory[name].bytes ?? NaN;
}

describe('the memory for the log entries of all groups of a node', () => {
  it('D260: bounds the cached entries of leaders and followers, and feeds a returning follower from disk', () =>
    withCluster(options, async (cluster) => {
      await cluster.leader();
      cluster.node(3).kill();
      for (const group of cluster.groupIds()) await cluster.writeMany('a', 10, entryBytes, group);
      await cluster.node(3).start();
      for (const group of cluster.groupIds()) await cluster.converge(group);
      for (const node of cluster.nodes) expect(readPool(node, 'cached')).to.be.within(1, poolBytes);
      expect(
        cluster.node(3).running?.host.allGroups()[0]?.getStats()['snapshotsInstalled'],
      ).to.equal(0);
    }));

  it('drops entries that nobody needs, even if there is room', () =>
    withCluster({ ...roomy, groups: 1 }, async (cluster) => {
      await cluster.writeMany('a', 50, entryBytes);
      await cluster.converge();
      for (const node of cluster.nodes) expect(readPool(node, 'cached')).to.be.at.most(64 * KiB);
    }));

  it('rejects the proposals of a group that has filled the pool, but not those of another group', () =>
    withCluster(options, async (cluster) => {
      const leader = await cluster.write('first', groupId(2));
      const burst = Array.from({ length: 40 }, () => propose(leader, text));
      const bystander = propose(leader, text, groupId(2));
      const outcomes = await cluster.outcome(Promise.all(burst));
      expect(outcomes.filter(({ kind }) => kind === 'applied')).to.have.length(15);
      expect(outcomes.at(-1)).to.deep.equal({ kind: 'notApplied', reason: 'overloaded' });
      expect((await cluster.outcome(bystander)).kind).to.equal('applied');
      await cluster.write('x'.repeat(2 * poolBytes));
      expect(readPool(leader, 'pending')).to.equal(0);
    }));

  it('bounds the entries in flight to a follower whose disk hangs', () =>
    withCluster(options, async (cluster) => {
      const leader = await cluster.write('first');
      const resume = holdLogWrites(cluster.node(3));
      for (const group of cluster.groupIds()) await cluster.writeMany('a', 10, entryBytes, group);
      expect(readPool(leader, 'inflight')).to.be.within(1, 2 * poolBytes);
      resume();
      for (const group of cluster.groupIds()) await cluster.converge(group);
    }));

  it('makes a follower whose disk hangs drop further entries, which it gets again later', () =>
    withCluster(
      { ...options, groups: 1, memory: { ...memory, peerOutputBytes: MiB } },
      async (cluster) => {
        await cluster.write('first');
        const resume = holdLogWrites(cluster.node(3));
        await cluster.writeMany('a', 50, entryBytes);
        expect(readPool(cluster.node(3), 'pending')).to.be.within(poolBytes, 2 * poolBytes);
        resume();
        await cluster.converge();
      },
    ));

  it('runs at most 16 reads of the log at once, and all in the end', async () => {
    const shared = new LogMemory(memory);
    const concurrency: number[] = [];
    let running = 0;
    const read = async (): Promise<void> => {
      concurrency.push(++running);
      await new Promise(setImmediate);
      running--;
    };
    await Promise.all(Array.from({ length: 50 }, () => shared.runRead(read)));
    expect([concurrency.length, Math.max(...concurrency)]).to.deep.equal([50, 16]);
  });
});

/** Delays a node's log writes until the returned function is called. */
function holdLogWrites({ running }: ClusterNode): () => void {
  if (running === undefined) throw new Error('the node does not run');
  const { log } = running;
  const append = log.append.bind(log);
  const held: Parameters<typeof append>[] = [];
  log.append = (...write) => {
    held.push(write);
  };
  return () => {
    log.append = append;
    for (const write of held) append(...write);
  };
}
