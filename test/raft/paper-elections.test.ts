/**
 * Tests the election rules of paper §5.1, §5.2, §5.4.1 and thesis §4.2.3, §9.6 on a single member.
 */
import { expect } from 'chai';
import { noReplica } from '../../raft/index.js';
import type { HardState } from '../../raft/index.js';
import {
  LoneMember,
  append,
  heartbeat,
  ids,
  members,
  message,
  preVote,
  stateWith,
  vote,
  voters,
} from './support/lone-member.js';

const granted = { type: 'voteReply', granted: true } as const;

const inTerm = (term: number): HardState => ({ term, vote: noReplica, commit: 0 });

describe('D924: a member that may not campaign', () => {
  let member: LoneMember;
  beforeEach(() => {
    member = new LoneMember();
    member.node.setMayCampaign(false);
  });

  it('starts no election until it may', () => {
    member.tick(100);
    member.do((node) => node.campaign());
    expect(member.take()).to.deep.equal([]);
    expect(member.node.status()).to.include({ role: 'follower', term: 0 });
    member.node.setMayCampaign(true);
    member.tick(20);
    expect(member.node.status().role).not.to.equal('follower');
  });

  it('does not elect itself as the only voter', () => {
    member = new LoneMember({}, stateWith([], { membership: voters(1) }));
    member.node.setMayCampaign(false);
    member.tick(100);
    expect(member.node.isLeader).to.equal(false);
  });

  it('ignores a transfer of the leadership', () => {
    member.step(message(2, 1, heartbeat()));
    member.step(message(2, 1, { type: 'timeoutNow', reserved: 0 }));
    expect(member.take('vote')).to.deep.equal([]);
    expect(member.node.status()).to.include({ role: 'follower', term: 1, leader: 2 });
    member.node.setMayCampaign(true);
    member.step(message(2, 1, { type: 'timeoutNow', reserved: 0 }));
    expect(member.take('vote')).to.have.length(2);
  });

  it('still votes', () => {
    member.step(message(2, 1, vote([0, 0])));
    expect(member.take('voteReply')[0]).to.include(granted);
  });
});

describe('Raft paper: elections', () => {
  describe('terms (§5.1)', () => {
    for (const role of ['follower', 'candidate', 'leader'] as const) {
      it(`a ${role} that receives a higher term becomes a follower in that term`, () => {
        const member = new LoneMember();
        if (role !== 'follower') member.do((node) => node.campaign());
        if (role === 'leader') member.answer(2, { type: 'voteReply', granted: true });
        expect(member.node.status().role).to.equal(role);
        member.step(message(2, 7, append([0, 0], [])));
        expect(member.node.status()).to.include({ role: 'follower', term: 7, leader: 2 });
      });
    }

    it('a request of an older term is rejected, and its sender learns the current term', () => {
      const member = new LoneMember({}, stateWith([3]));
      member.step(message(2, 2, append([0, 0], [])));
      member.step(message(2, 2, vote([9, 1])));
      for (const reply of member.take()) expect(reply.term).to.equal(3);
      expect(member.node.status()).to.include({ term: 3, vote: noReplica, leader: noReplica });
    });

    it('a member forgets its earlier vote when it enters a new term', () => {
      const member = new LoneMember();
      member.step(message(2, 1, vote([0, 0])));
      expect(member.node.status().vote).to.equal(2);
      member.step(message(3, 2, heartbeat()));
      expect(member.node.status()).to.include({ term: 2, vote: noReplica });
    });
  });

  describe('votes (figure 2, RequestVote)', () => {
    const rows = [
      { name: 'an equal log', own: [1, 2], last: [2, 2], granted: true },
      { name: 'a longer log', own: [1, 2], last: [3, 2], granted: true },
      { name: 'a shorter log', own: [1, 2], last: [1, 2], granted: false },
      { name: 'a shorter log of a later term', own: [1, 2], last: [1, 3], granted: true },
      { name: 'a longer log of an earlier term', own: [1, 2], last: [9, 1], granted: false },
      { name: 'an empty log against an empty one', own: [], last: [0, 0], granted: true },
      { name: 'an empty log against entries', own: [1], last: [0, 0], granted: false },
    ] as const;
    for (const { name, own, last, granted } of rows) {
      it(`a vote is ${granted ? 'granted to' : 'denied to'} ${name} (§5.4.1)`, () => {
        const member = new LoneMember({}, stateWith(own));
        member.step(message(2, 5, vote([last[0], last[1]])));
        expect(member.take('voteReply')).to.deep.equal([
          { type: 'voteReply', from: 1, to: 2, term: 5, granted },
        ]);
      });
    }

    it('a member grants one vote per term, to the first candidate that asks (§5.2)', () => {
      const member = new LoneMember();
      member.step(message(2, 1, vote([0, 0])));
      member.step(message(3, 1, vote([0, 0])));
      member.step(message(2, 1, vote([0, 0])));
      const granted = member.take('voteReply').map((reply) => [reply.to, reply.granted]);
      expect(granted).to.deep.equal([
        [2, true],
        [3, false],
        [2, true],
      ]);
    });

    it('a vote is sent only when term and vote are durable (figure 2, persistent state)', () => {
      const member = new LoneMember();
      member.holdsPersist = true;
      member.step(message(2, 1, vote([0, 0])));
      expect(member.take()).to.deep.equal([]);
      expect(member.batch?.hardState).to.deep.equal({ term: 1, vote: 2, commit: 0 });
      member.persist();
      expect(member.take('voteReply')).to.have.length(1);
    });

    it('granting a vote resets the election timer, and denying one does not (§5.2)', () => {
      const ticksToCampaign = (last: readonly [number, number]): number => {
        const member = new LoneMember({}, stateWith([1], { hardState: inTerm(2) }));
        member.tick(9);
        member.step(message(2, 2, vote(last)));
        let ticks = 0;
        for (; member.node.status().role === 'follower'; ticks++) member.tick();
        return ticks;
      };
      expect(ticksToCampaign([1, 1]) - ticksToCampaign([0, 0])).to.equal(9);
    });

    it('a member grants no vote in a term that already has a leader', () => {
      const member = new LoneMember();
      member.step(message(2, 1, heartbeat()));
      member.step(message(3, 1, vote([9, 1])));
      expect(member.take('voteReply')[0]).to.include({ granted: false });
      expect(member.node.status().vote).to.equal(noReplica);
    });

    it('a member that considers itself a learner still votes', () => {
      const member = new LoneMember({}, stateWith([], { membership: voters(2, 3) }));
      member.step(message(2, 1, vote([0, 0])));
      expect(member.take('voteReply')[0]).to.include({ granted: true });
    });
  });

  describe('campaigns (§5.2)', () => {
    it('a follower campaigns after one to two election timeouts without a leader, never earlier', () => {
      const waits = new Set<number>();
      for (let seed = 1; seed <= 60; seed++) {
        const member = new LoneMember({ seed });
        let ticks = 0;
        while (member.node.status().role === 'follower' && ticks < 100) {
          member.tick();
          ticks++;
        }
        waits.add(ticks);
      }
      expect(Math.min(...waits)).to.be.at.least(10);
      expect(Math.max(...waits)).to.be.below(20);
      expect(waits.size, 'different waits, so that votes do not split').to.be.above(5);
    });

    it('a message from the leader resets the election timer', () => {
      const member = new LoneMember();
      for (let round = 1; round <= 20; round++) {
        member.step(message(2, 1, heartbeat(0, round)));
        member.tick(9);
      }
      expect(member.node.status().role).to.equal('follower');
    });

    it('a candidate raises its term, votes for itself and asks every other voter', () => {
      const member = new LoneMember({}, stateWith([1, 1]));
      member.do((node) => node.campaign());
      expect(member.node.status()).to.include({ role: 'candidate', term: 2, vote: 1 });
      const asked = member.take('vote');
      expect(asked.map(({ to }) => to)).to.deep.equal([2, 3]);
      expect(asked[0]).to.include({ term: 2, lastIndex: 2, lastTerm: 1, transfer: false });
    });

    it('D02: a candidate requests votes only after its term and vote are durable', () => {
      const member = new LoneMember();
      member.holdsPersist = true;
      member.do((node) => node.campaign());
      expect(member.take()).to.deep.equal([]);
      member.persist();
      expect(member.take('vote')).to.have.length(2);
    });

    it('D02: a candidate counts its own vote only when it is durable', () => {
      const member = new LoneMember({}, stateWith([], { membership: voters(1) }));
      member.holdsPersist = true;
      member.do((node) => node.campaign());
      expect(member.node.status().role).to.equal('candidate');
      member.persist();
      expect(member.node.isLeader).to.equal(true);
    });

    it('D02: one vote from another of three voters does not elect a candidate whose own vote is not durable', () => {
      const member = new LoneMember();
      member.holdsPersist = true;
      member.do((node) => node.campaign());
      member.answer(2, { type: 'voteReply', granted: true });
      expect(member.node.isLeader).to.equal(false);
      member.persist();
      expect(member.node.isLeader).to.equal(true);
    });

    const rows = [
      { size: 1, grants: [], refusals: [], role: 'leader' },
      { size: 3, grants: [2], refusals: [], role: 'leader' },
      { size: 3, grants: [], refusals: [2], role: 'candidate' },
      { size: 3, grants: [], refusals: [2, 3], role: 'follower' },
      { size: 4, grants: [2], refusals: [], role: 'candidate' },
      { size: 4, grants: [2], refusals: [3, 4], role: 'follower' },
      { size: 5, grants: [2, 3], refusals: [4, 5], role: 'leader' },
      { size: 5, grants: [2], refusals: [3, 4], role: 'candidate' },
      { size: 5, grants: [2], refusals: [3, 4, 5], role: 'follower' },
    ] as const;
    for (const { size, grants, refusals, role } of rows) {
      it(`a candidate among ${size} voters with ${grants.length} votes and ${refusals.length} denials ends as ${role}`, () => {
        const all = Array.from({ length: size }, (_, at) => at + 1);
        const member = new LoneMember({}, stateWith([], { membership: voters(...all) }));
        member.do((node) => node.campaign());
        for (const from of refusals) member.answer(from, { type: 'voteReply', granted: false });
        for (const from of grants) member.answer(from, { type: 'voteReply', granted: true });
        expect(member.node.status().role).to.equal(role);
      });
    }

    it('a duplicate vote counts once, and a vote of an older term does not count', () => {
      const five = voters(1, 2, 3, 4, 5);
      const member = new LoneMember({}, stateWith([], { membership: five }));
      member.do((node) => node.campaign());
      for (let count = 0; count < 3; count++)
        member.answer(2, { type: 'voteReply', granted: true });
      expect(member.node.status().role).to.equal('candidate');
      member.tick(20);
      for (const from of [2, 3, 4]) member.step(message(from, 1, granted));
      expect(member.node.status()).to.include({ role: 'candidate', term: 2 });
      for (const from of [2, 3]) member.step(message(from, 2, granted));
      expect(member.node.isLeader).to.equal(true);
    });

    it('a candidate counts only the first reply of each voter', () => {
      const member = new LoneMember();
      member.do((node) => node.campaign());
      member.answer(2, { type: 'voteReply', granted: false });
      member.answer(2, granted);
      expect(member.node.isLeader).to.equal(false);
    });

    it('a candidate becomes a follower when it hears from a leader of its term', () => {
      const member = new LoneMember();
      member.do((node) => node.campaign());
      member.answer(2, heartbeat());
      expect(member.node.status()).to.include({ role: 'follower', term: 1, leader: 2 });
    });

    it('a candidate without a majority campaigns again in a new term', () => {
      const member = new LoneMember();
      member.do((node) => node.campaign());
      member.tick(20);
      expect(member.node.status()).to.include({ role: 'candidate', term: 2 });
    });

    it('a member that is restoring a snapshot, or has lost its state, does not campaign (D15)', () => {
      const member = new LoneMember({}, stateWith([1], { restoring: true }));
      member.do((node) => node.campaign());
      member.tick(100);
      expect(member.node.status()).to.include({ role: 'follower', term: 1, restoring: true });
    });

    it('learners and non-members never campaign', () => {
      const member = new LoneMember({}, stateWith([], { membership: voters(2, 3) }));
      member.do((node) => node.campaign());
      member.tick(100);
      expect(member.take()).to.deep.equal([]);
      expect(member.node.status()).to.include({ role: 'follower', term: 0 });
    });

    it('a new leader contacts its followers at once, and then at every heartbeat interval', () => {
      const member = new LoneMember();
      member.do((node) => node.campaign());
      member.take();
      member.answer(2, { type: 'voteReply', granted: true });
      expect(member.take('append').map(({ to }) => to)).to.deep.equal([2, 3]);
      member.tick(2);
      expect(member.take('heartbeat').map(({ to }) => to)).to.deep.equal([2, 3]);
    });
  });

  describe('pre-vote (thesis §9.6)', () => {
    it('requests votes for the next term without raising the current term', () => {
      const member = new LoneMember({ preVote: true }, stateWith([1]));
      member.tick(20);
      expect(member.node.status()).to.include({ role: 'preCandidate', term: 1, vote: noReplica });
      expect(member.take('preVote')[0]).to.include({ term: 2, lastIndex: 1, lastTerm: 1 });
    });

    it('counts pre-vote replies only in the pre-vote phase, and real votes only in the election that follows', () => {
      const member = new LoneMember({ preVote: true });
      member.tick(20);
      for (const from of [2, 3]) member.step(message(from, 0, granted));
      expect(member.node.status().role).to.equal('preCandidate');
      const candidate = new LoneMember({ preVote: true });
      candidate.do((node) => node.campaign());
      for (const from of [2, 3])
        candidate.step(message(from, 2, { type: 'preVoteReply', granted: true }));
      expect(candidate.node.status()).to.include({ role: 'candidate', term: 1 });
    });

    it('does not raise the term if a majority denies it', () => {
      const member = new LoneMember({ preVote: true });
      member.tick(20);
      for (const from of [2, 3]) member.answer(from, { type: 'preVoteReply', granted: false });
      expect(member.node.status()).to.include({ role: 'follower', term: 0, vote: noReplica });
    });

    it('ignores replies to an earlier pre-vote', () => {
      const member = new LoneMember({ preVote: true }, stateWith([], { hardState: inTerm(3) }));
      member.tick(20);
      member.step(message(2, 5, { type: 'preVoteReply', granted: true }));
      expect(member.node.status()).to.include({ role: 'preCandidate', term: 3 });
    });

    it('starts the election after a majority of pre-votes', () => {
      const member = new LoneMember({ preVote: true });
      member.tick(20);
      member.step(message(2, 1, { type: 'preVoteReply', granted: true }));
      expect(member.node.status()).to.include({ role: 'candidate', term: 1, vote: 1 });
    });

    it('is granted to any number of members, without a change of term or vote', () => {
      const member = new LoneMember({ preVote: true });
      member.step(message(2, 1, preVote([0, 0])));
      member.step(message(3, 1, preVote([0, 0])));
      expect(member.take('preVoteReply').map(({ granted, term }) => [granted, term])).to.deep.equal(
        [
          [true, 1],
          [true, 1],
        ],
      );
      expect(member.node.status()).to.include({ term: 0, vote: noReplica });
    });

    it('is denied with the current term, which a lagging member then adopts', () => {
      const member = new LoneMember({ preVote: true }, stateWith([4, 4]));
      member.step(message(2, 2, preVote([1, 1])));
      expect(member.take('preVoteReply')[0]).to.include({ granted: false, term: 4 });
      const behind = new LoneMember({ preVote: true });
      behind.tick(20);
      behind.step(message(2, 4, { type: 'preVoteReply', granted: false }));
      expect(behind.node.status()).to.include({ role: 'follower', term: 4 });
    });
  });

  describe('members that have recently heard from a leader (thesis §4.2.3)', () => {
    const hearing = (more = {}): LoneMember => {
      const member = new LoneMember({ checkQuorum: true, preVote: true, ...more });
      member.step(message(2, 1, heartbeat()));
      member.take();
      return member;
    };

    it('R22: ignore vote and pre-vote requests of any term for an election timeout', () => {
      const member = hearing();
      member.tick(9);
      member.step(message(3, 9, vote([9, 8])));
      member.step(message(3, 9, preVote([9, 8])));
      expect(member.take()).to.deep.equal([]);
      expect(member.node.term).to.equal(1);
      member.tick(1);
      member.step(message(3, 9, vote([9, 8])));
      expect(member.take('voteReply')[0]).to.include({ granted: true });
    });

    it('vote at once if the leader requested the campaign for a transfer (thesis §3.10)', () => {
      const member = hearing();
      member.step(message(3, 2, vote([0, 0], true)));
      expect(member.take('voteReply')[0]).to.include({ granted: true });
    });

    it('D03: keep ignoring vote requests after learning of a higher term', () => {
      const member = hearing();
      // A delayed reply to an old pre-vote carries a higher term.
      member.step(message(3, 5, { type: 'preVoteReply', granted: false }));
      expect(member.node.status()).to.include({ term: 5, leader: noReplica });
      member.step(message(3, 5, vote([9, 4])));
      member.step(message(3, 6, vote([9, 4])));
      expect(member.take('voteReply').filter(({ granted }) => granted)).to.deep.equal([]);
      member.tick(10);
      member.step(message(3, 6, vote([9, 4])));
      expect(member.take('voteReply').filter(({ granted }) => granted)).to.have.length(1);
    });

    it('D03: grant no vote for a configured number of ticks after a restart', () => {
      const member = new LoneMember({ silentTicks: 10 });
      for (const body of [vote([9, 1]), preVote([9, 1])]) member.step(message(3, 2, body));
      member.tick(9);
      member.step(message(3, 2, vote([9, 1])));
      const granted = (): unknown[] =>
        member.take().filter((reply) => 'granted' in reply && reply.granted);
      expect(granted()).to.deep.equal([]);
      member.tick(1);
      member.step(message(3, 2, vote([9, 1])));
      expect(granted()).to.have.length(1);
    });
  });

  describe('check-quorum (thesis §6.2)', () => {
    it('R08: a leader that does not hear from a majority steps down within two election timeouts', () => {
      const member = new LoneMember({ checkQuorum: true });
      member.lead([2, 3]);
      member.tick(20);
      expect(member.node.status()).to.include({ role: 'follower', leader: noReplica });
    });

    for (const [side, heard] of [
      ['incoming', [2]],
      ['outgoing', [4]],
    ] as const) {
      it(`a leader in a joint configuration steps down if it hears only from a majority of the ${side} voters (§6)`, () => {
        const membership = {
          ...voters(1, 2, 3),
          outgoing: ids(1, 4, 5),
          members: members(1, 2, 3, 4, 5),
        };
        const member = new LoneMember({ checkQuorum: true }, stateWith([], { membership }));
        member.lead([2, 3, 4, 5]);
        for (let round = 1; round <= 10; round++) {
          member.tick(2);
          for (const from of heard) member.answer(from, { type: 'heartbeatReply', round: 1 });
        }
        expect(member.node.isLeader).to.equal(false);
      });
    }

    it('a leader of three voters stays leader while it hears from one follower', () => {
      const member = new LoneMember({ checkQuorum: true });
      member.lead([2, 3]);
      for (let round = 1; round <= 30; round++) {
        member.tick(2);
        member.answer(2, { type: 'heartbeatReply', round: 1 });
      }
      expect(member.node.isLeader).to.equal(true);
    });
  });

  describe('D01: replica ids in messages', () => {
    it('messages addressed to another replica are dropped, whatever their term', () => {
      const member = new LoneMember();
      member.step({ ...message(2, 9, heartbeat()), to: ids(7)[0] ?? noReplica });
      expect(member.node.status()).to.deep.include({ term: 0, dropped: { otherReplica: 1 } });
    });

    it('votes and acknowledgements from non-members are not counted', () => {
      const member = new LoneMember();
      member.do((node) => node.campaign());
      for (const from of [8, 9]) member.answer(from, { type: 'voteReply', granted: true });
      expect(member.node.isLeader).to.equal(false);
      member.answer(2, { type: 'voteReply', granted: true });
      for (const from of [8, 9]) member.acknowledge(from);
      expect(member.node.status().commitIndex).to.equal(0);
    });
  });
});
