import { expect } from 'chai';
import type { MigrationInfo, StatusReply } from '../../proto/messages.js';
import { gatherOverview } from '../../src/overview/overview.js';
import {
  countProblems,
  listProblems,
  makesUnhealthy,
  type Problem,
} from '../../src/overview/problems.js';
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

  it('are counted by kind, with 0 for the kinds that do not occur', async () => {
    const counts = countProblems(await findProblems({ 2: { diskFull: true }, 3: 'silent' }));
    expect(counts).to.deep.include.members([
      { kind: 'no_quorum', severity: 'critical', count: 0 },
      { kind: 'node_unreachable', severity: 'degraded', count: 1 },
      { kind: 'disk_full', severity: 'degraded', count: 1 },
      { kind: 'replicas_missing', severity: 'degraded', count: 2 },
    ]);
  });

  it('include the warnings of nodes, which leave the cluster healthy', async () => {
    const problems = await findProblems({ 2: { warnings: ['run NTP'] } });
    expect(problems.map(({ text }) => text)).to.deep.equal(['node 2: run NTP']);
    expect(problems.some(makesUnhealthy)).to.equal(false);
  });
});

describe('the slots that two shards of 8192 slots serve', () => {
  /** With a `state`, a migration has yet to move 100 slots of the first shard. */
  async function findWith(served: readonly number[], state?: string): Promise<readonly Problem[]> {
    const migration = { source: 1, target: 2, slotCount: 150, moved: 50, state } as MigrationInfo;
    const topology = { ...createTopologyReply(3, 2), migrations: state ? [migration] : [] };
    const overview = await gatherOverview(topology, ({ nodeId }) => {
      const status = createStatus(topology, nodeId);
      const groups = status.groups.map((each) => ({
        ...each,
        slots: served[each.groupId - 1] ?? 0,
      }));
      return Promise.resolve({ ...status, groups });
    });
    return listProblems(overview);
  }

  it('D222: are a critical problem if one is missing', async () => {
    const [problem, ...others] = await findWith([8192, 8191]);
    expect(problem).to.include({
      kind: 'slots_not_served',
      severity: 'critical',
      text: 'shard 2: does not serve 1 of its slots',
    });
    expect(problem?.remedy).to.contain('restore is incomplete');
    expect(others).to.deep.equal([]);
  });

  it('D222: may lack only those that a migration is handing over', async () => {
    expect(await findWith([8092, 8192], 'running')).to.deep.equal([]);
    expect(await findWith([8091, 8192], 'running')).to.have.length(1);
    expect(await findWith([8092, 8192], 'failed')).to.have.length(1);
  });

  it('may differ from a stale slot map', async () => {
    expect(await findWith([8092, 8292])).to.deep.equal([]);
  });
});
