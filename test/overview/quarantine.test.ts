import { expect } from 'chai';
import { computeFaultTolerance } from '../../src/overview/fault-tolerance.js';
import { gatherOverview, type ClusterOverview } from '../../src/overview/overview.js';
import { listProblems } from '../../src/overview/problems.js';
import { createOverview } from './fake-layout.js';

const quarantine = { reason: 'damaged', sinceMs: 1, wasLeader: false, rebuildRequested: false };

/** Describes three nodes, on which the replicas of shard 1 that have one of the roles are quarantined. */
async function quarantineRoles(...roles: readonly string[]): Promise<ClusterOverview> {
  const { topology, nodes } = await createOverview({ zones: 'abc' });
  return gatherOverview(topology, ({ nodeId }) => {
    const reply = nodes.find(({ node }) => node.nodeId === nodeId)?.reply ?? expect.fail();
    const groups = reply.groups.map((group) =>
      group.groupId === 1 && roles.includes(group.role) ? { ...group, quarantine } : group,
    );
    return Promise.resolve({ ...reply, groups });
  });
}

describe('the status of a shard with quarantined replicas', () => {
  it('is available, but tolerates no failure, while one voter is in service', async () => {
    const overview = await quarantineRoles('follower');
    expect(computeFaultTolerance(overview).text).to.contain('The loss of one node can now');
    expect(listProblems(overview)[0]?.severity).to.equal('degraded');
  });

  it('is critical, and names the way out, if no voter is in service', async () => {
    const overview = await quarantineRoles('follower', 'leader');
    expect(computeFaultTolerance(overview).text).to.contain('unavailable already');
    const [problem] = listProblems(overview);
    expect(problem?.severity).to.equal('critical');
    expect(problem?.remedy).to.contain('--release');
  });
});
