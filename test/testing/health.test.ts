import { expect } from 'chai';
import type { GroupStatusMessage } from '../../proto/messages.js';
import { slotCount } from '../../src/slots/slot.js';
import { findConfirmedLeaders, HealthCheck, type Replica } from '../../src/testing/health.js';

/** Builds a replica of the metadata group and of one shard. By default node 1 leads both. */
function node(id: number, shard: Partial<GroupStatusMessage> = {}): readonly Replica[] {
  const common = {
    role: id === 1 ? 'leader' : 'follower',
    term: 1,
    leaderNode: 1,
    commitIndex: 5,
    appliedIndex: 5,
    voters: [1, 2, 3],
    learners: [],
  };
  return [
    { ...common, groupId: 0, kind: 'metadata', slots: 0 },
    { ...common, groupId: 1, kind: 'shard', slots: slotCount, ...shard },
  ].map((status) => ({ node: id, status: status as GroupStatusMessage }));
}

const connected = (): boolean => true;
const isolating = (isolated: number) => (a: number, b: number) => ![a, b].includes(isolated);
const isHealthy = (...nodes: (readonly Replica[])[]): boolean =>
  new HealthCheck().isHealthy(nodes.flat(), connected);

describe('the health check of a test cluster', () => {
  it('passes if a leader and a majority of nodes respond, and fails if only the leader does', () => {
    expect(isHealthy(node(1), node(2))).to.equal(true);
    expect(isHealthy(node(1))).to.equal(false);
    expect(isHealthy()).to.equal(false);
  });

  it('fails while followers still report a dead node as their leader', () => {
    expect(isHealthy(node(2), node(3))).to.equal(false);
  });

  it('needs a majority of both halves of a joint configuration', () => {
    const leader = node(1, { voters: [1], outgoingVoters: [1, 2] });
    const withoutShard = node(2).slice(0, 1);
    expect(isHealthy(leader, withoutShard)).to.equal(false);
    expect(isHealthy(leader, node(2))).to.equal(true);
  });

  it('fails while a replica installs a snapshot', () => {
    expect(isHealthy(node(1), node(2), node(3, { restoring: true }))).to.equal(false);
  });

  it('fails if the shards do not own all slots', () => {
    expect(isHealthy(node(1, { slots: 8192 }), node(2))).to.equal(false);
  });

  it('does not accept an isolated leader, even before the other nodes notice the partition', () => {
    const replicas = [node(1), node(2), node(3)].flat();
    expect(findConfirmedLeaders(replicas, isolating(1)).size).to.equal(0);
  });

  it('accepts the new leader while the old one still claims to be leader', () => {
    const newTerm = { term: 2, leaderNode: 2 };
    const replicas = [node(1), node(2, { ...newTerm, role: 'leader' }), node(3, newTerm)].flat();
    expect(findConfirmedLeaders(replicas, connected).get(1)?.node).to.equal(2);
  });

  it('waits for a lagging follower, unless that follower is partitioned away', () => {
    const replicas = [node(1), node(2), node(3, { appliedIndex: 4 })].flat();
    expect(new HealthCheck().isHealthy(replicas, connected)).to.equal(false);
    expect(new HealthCheck().isHealthy(replicas, isolating(3))).to.equal(true);
  });

  it('requires followers to reach only the commit index seen at its first poll, so that it passes under constant writes', () => {
    const check = new HealthCheck();
    const poll = (commitIndex: number, appliedIndex: number): boolean =>
      check.isHealthy([node(1, { commitIndex }), node(2, { appliedIndex })].flat(), connected);
    expect([poll(10, 8), poll(20, 18)]).to.deep.equal([false, true]);
  });
});
