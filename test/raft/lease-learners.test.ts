import { expect } from 'chai';
import { createMembership } from '../../raft/index.js';
import { LoneMember, members, stateWith } from './support/lone-member.js';

describe('the leader lease of a Raft group with learners (thesis §6.4.1, §4.2.1)', () => {
  it('is renewed only by heartbeat replies from voters', () => {
    const membership = createMembership(members(1, 2, 3), members(4, 5));
    const options = { leaseTicks: 6, checkQuorum: true, promoteLagMax: -1 };
    const member = new LoneMember(options, stateWith([], { membership }));
    member.lead([2, 3]);
    member.tick(2);
    const round = member.take('heartbeat').at(-1)?.round ?? 0;
    for (const learner of [4, 5]) member.answer(learner, { type: 'heartbeatReply', round });
    expect(member.node.leaseValid(1), 'learners promise nothing').to.equal(false);
    member.answer(3, { type: 'heartbeatReply', round });
    expect(member.node.leaseValid(1)).to.equal(true);
  });
});
