import { expect } from 'chai';
import type { StatusReply } from '../../proto/messages.js';
import { gatherOverview } from '../../src/overview/overview.js';
import { listProblems, makesUnhealthy, type Problem } from '../../src/overview/problems.js';
import { createStatus, createTopologyReply } from './fake-cluster.js';

/** Lists the problems of three nodes with one shard. A node's entry changes or silences its status. */
async function findProblems(
  changes: Readonly<Record<number, Partial<StatusReply> | 'silent'>>,
): Promise<readonly Problem[]> {
  const topology = createTopologyReply(3, 1);
  const overview = await gatherOverview(topology, ({ nodeId }) => {
    const change = changes[nodeId];
    return change === 'silent'
      ? Promise.reject(new Error('refused'))
      : Promise.resolve({ ...createStatus(topology, nodeId), ...change });
  });
  return listProblems(overview);
}

describe('the problems of a cluster', () => {
  it('are none if every node and replica answers', async () => {
    expect(await findProblems({})).to.deep.equal([]);
  });

  it('include a lock that has lasted more than 5 s, with its coordinator', async () => {
    const { groups } = createStatus(createTopologyReply(3, 1), 1);
    const findWithLock = (oldestLockMs: number): Promise<readonly Problem[]> => {
      const locks = { lockedSlots: 2, oldestLockMs, oldestLockCoordinator: 7, decisions: 0 };
      return findProblems({
        1: { groups: groups.map((each) => (each.groupId === 1 ? { ...each, locks } : each)) },
      });
    };
    expect(await findWithLock(5000)).to.deep.equal([]);
    expect((await findWithLock(9000)).map(({ severity, text }) => [severity, text])).to.deep.equal([
      ['critical', 'shard 1: 2 slots are locked; the oldest lock has waited 9 s for shard 7'],
    ]);
  });

  it('name a silent node and its groups as degraded, each with a remedy', async () => {
    const problems = await findProblems({ 3: 'silent' });
    expect(problems.map(({ severity, subject }) => [severity, subject])).to.deep.equal([
      ['degraded', { kind: 'node', id: 3 }],
      ['degraded', { kind: 'group', id: 0 }],
      ['degraded', { kind: 'group', id: 1 }],
    ]);
    expect(problems[2]?.text).to.equal('shard 1: 2 of 3 replicas: node 3 does not answer');
    for (const { remedy } of problems) expect(remedy).to.match(/^Start the/);
  });

  it('begin with the groups that have lost their majority, even if a node still claims to lead', async () => {
    const [first, second] = await findProblems({ 2: 'silent', 3: 'silent' });
    expect([first?.severity, second?.severity]).to.deep.equal(['critical', 'critical']);
    expect(first?.remedy).to.contain('quorate recover');
  });

  it('include the warnings of nodes, which leave the cluster healthy', async () => {
    const problems = await findProblems({ 2: { warnings: ['run NTP'] } });
    expect(problems.map(({ text }) => text)).to.deep.equal(['node 2: run NTP']);
    expect(problems.some(makesUnhealthy)).to.equal(false);
  });
});
