/** Tests reads, leases, leadership transfer and snapshots: thesis §6.4, §3.10, paper §7, §8. */
import { expect } from 'chai';
import { RaftInvariantError, createMembership, noReplica, replicaId } from '../../raft/index.js';
import type { Membership } from '../../raft/index.js';
import type { Body } from './support/lone-member.js';
import {
  LoneMember,
  append,
  entry,
  heartbeat,
  ids,
  members,
  message,
  preVote,
  stateWith,
  vote,
  voters,
} from './support/lone-member.js';

const payload = Uint8Array.of(7);

/** Returns the round number of the last heartbeat that the member sent. */
function roundOf(member: LoneMember): number {
  return member.take('heartbeat').at(-1)?.round ?? 0;
}

const beat = (round: number): Body => ({ type: 'heartbeatReply', round });

function leader(more = {}): LoneMember {
  const member = new LoneMember(more);
  member.lead([2, 3]);
  return member;
}

describe('Raft paper: reads, leadership transfer and snapshots', () => {
  describe('read index (thesis §6.4)', () => {
    it("R04: is available only after an entry of the leader's own term is committed", () => {
      const member = new LoneMember();
      member.lead([2, 3], false);
      expect(member.do((node) => node.readIndex('a'))).to.deep.equal({
        kind: 'refused',
        reason: 'noQuorumYet',
      });
      member.answer(2, { type: 'readIndex', context: 'b' });
      expect(member.take('readIndexReply')[0]).to.include({ context: 'b', refused: true });
    });

    it('is confirmed when a majority acknowledges the heartbeats sent for the read', () => {
      const member = leader();
      expect(member.do((node) => node.readIndex('a')).kind).to.equal('pending');
      expect(member.reads).to.deep.equal([]);
      member.answer(2, beat(roundOf(member)));
      expect(member.reads).to.deep.equal([{ context: 'a', index: 1 }]);
    });

    it('is not confirmed by replies to heartbeats that were sent before the read, or were never sent', () => {
      const member = leader();
      member.tick(2);
      const older = roundOf(member);
      member.do((node) => node.readIndex('a'));
      const own = roundOf(member);
      for (const from of [2, 3]) member.answer(from, beat(older));
      for (const from of [2, 3]) member.answer(from, beat(own + 5));
      for (const from of [2, 3]) member.answer(from, beat(0));
      expect(member.reads).to.deep.equal([]);
      member.answer(3, beat(own));
      expect(member.reads).to.have.length(1);
    });

    it('is confirmed by a later heartbeat round if the replies to its own were lost', () => {
      const member = leader();
      member.do((node) => node.readIndex('a'));
      member.tick(2);
      member.answer(2, beat(roundOf(member)));
      expect(member.reads).to.deep.equal([{ context: 'a', index: 1 }]);
    });

    it('uses one heartbeat round for all reads of an event-loop tick', () => {
      const member = leader();
      member.do((node) => ['a', 'b', 'c'].map((context) => node.readIndex(context)));
      expect(member.take('heartbeat')).to.have.length(2);
    });

    it('R34: is the commit index from when the heartbeats for the read were sent, even if they are acknowledged late', () => {
      const member = leader();
      member.do((node) => node.readIndex('a'));
      const round = roundOf(member);
      member.do((node) => node.propose(payload));
      member.acknowledge(2);
      expect(member.node.status().commitIndex).to.equal(2);
      member.answer(2, beat(round));
      expect(member.reads).to.deep.equal([{ context: 'a', index: 1 }]);
    });

    it('is confirmed at once in a group with a single voter', () => {
      const member = new LoneMember({}, stateWith([], { membership: voters(1) }));
      member.lead([]);
      member.do((node) => node.readIndex('a'));
      expect(member.reads).to.deep.equal([{ context: 'a', index: 1 }]);
    });

    it('is not confirmed by learners, and needs both majorities of a joint configuration', () => {
      const joint = {
        ...createMembership(members(1, 2, 3), members(6)),
        outgoing: voters(1, 4, 5).incoming,
        members: members(1, 2, 3, 4, 5, 6),
      };
      const member = new LoneMember({ promoteLagMax: -1 }, stateWith([], { membership: joint }));
      member.lead([2, 4]);
      member.do((node) => node.readIndex('a'));
      const round = roundOf(member);
      for (const from of [6, 2, 3]) member.answer(from, beat(round));
      expect(member.reads).to.deep.equal([]);
      member.answer(5, beat(round));
      expect(member.reads).to.have.length(1);
    });

    it('is rejected if the leader is deposed before confirming it', () => {
      const member = leader();
      member.do((node) => node.readIndex('a'));
      member.step(message(2, 9, heartbeat()));
      expect(member.reads).to.deep.equal([{ context: 'a', index: undefined }]);
    });
  });

  describe("a follower's request for a read index", () => {
    const request: Body = { type: 'readIndex', context: 'a' };
    /** Lists the members whose request the leader answers without waiting for a heartbeat reply. */
    const listAnswered = (member: LoneMember): number[] =>
      [2, 3, 4, 5].filter((from) => {
        member.answer(from, request);
        return member.take('readIndexReply').length > 0;
      });
    const leaderOf = (membership: Membership, others: readonly number[]): LoneMember => {
      const member = new LoneMember({ promoteLagMax: -1 }, stateWith([], { membership }));
      member.lead(others);
      return member;
    };

    it('R87: is answered with the commit index and no heartbeat if both are a quorum', () => {
      const member = leader();
      member.do((node) => node.propose(payload));
      member.take();
      member.answer(2, request);
      expect(member.take()).to.deep.equal([
        { type: 'readIndexReply', from: 1, to: 2, term: 1, context: 'a', index: 1, refused: false },
      ]);
    });

    it('R87: waits for a round of heartbeats among four or five voters', () => {
      for (const membership of [voters(1, 2, 3, 4), voters(1, 2, 3, 4, 5)]) {
        const member = leaderOf(membership, [2, 3]);
        expect(listAnswered(member)).to.deep.equal([]);
        member.answer(2, request);
        const round = roundOf(member);
        for (const from of [2, 3]) member.answer(from, beat(round));
        expect(member.take('readIndexReply').at(-1)).to.include({ to: 2, refused: false });
      }
    });

    it('R87: confirms nothing if it comes from a learner or a reader', () => {
      const learners = members(4, 5).map((each) =>
        each.id === 5 ? { ...each, isReader: true as const } : each,
      );
      const member = leaderOf(createMembership(members(1, 2, 3), learners), [2, 3]);
      expect(listAnswered(member)).to.deep.equal([2, 3]);
    });

    it('R87: needs both majorities of a joint configuration, even before that is committed', () => {
      const member = leader();
      const change = { basedOn: 0, addVoters: members(4), addLearners: [], remove: ids(3) };
      expect(member.do((node) => node.proposeMembership(change)).kind).to.equal('appended');
      expect(listAnswered(member)).to.deep.equal([2]);
    });

    it('R87: does not count a leader that is being removed', () => {
      const member = leader();
      const change = { basedOn: 0, addVoters: [], addLearners: [], remove: ids(1) };
      expect(member.do((node) => node.proposeMembership(change)).kind).to.equal('appended');
      expect(listAnswered(member)).to.deep.equal([]);
    });

    it('R87: confirms nothing if it has an older or a newer term', () => {
      const member = new LoneMember({}, stateWith([1]));
      member.lead([2, 3]);
      member.step(message(2, 1, request));
      expect(member.take()).to.deep.equal([]);
      member.step(message(2, 3, request));
      expect(member.take('readIndexReply')[0]).to.include({ refused: true });
    });

    it('R88: confirms no other read, and does not extend the read lease', () => {
      const member = leader({ leaseTicks: 6, checkQuorum: true });
      member.do((node) => node.readIndex('own', false));
      expect(listAnswered(member)).to.deep.equal([2, 3]);
      expect(member.reads).to.deep.equal([]);
      expect(member.node.leaseValid(1)).to.equal(false);
    });
  });

  describe('read index of a follower', () => {
    const asking = (): LoneMember => {
      const member = new LoneMember();
      member.step(message(2, 1, heartbeat()));
      member.take();
      expect(member.do((node) => node.readIndex('a')).kind).to.equal('pending');
      return member;
    };

    it('is requested from the leader and returned with the id of the request', () => {
      const member = asking();
      expect(member.take('readIndex')[0]).to.include({ to: 2, context: 'a' });
      member.answer(2, { type: 'readIndexReply', context: 'a', index: 5, refused: false });
      expect(member.reads).to.deep.equal([{ context: 'a', index: 5 }]);
    });

    it('D08: ignores duplicate replies and replies with an unknown request id', () => {
      const member = asking();
      for (const context of ['a', 'a', 'x']) {
        member.answer(2, { type: 'readIndexReply', context, index: 5, refused: false });
      }
      expect(member.reads).to.have.length(1);
      expect(member.node.status().dropped).to.deep.equal({ unknownReadContext: 2 });
    });

    it('is rejected after an election timeout without a reply, or on a leader change', () => {
      const silent = asking();
      silent.tick(10);
      expect(silent.reads).to.deep.equal([{ context: 'a', index: undefined }]);
      const changed = asking();
      changed.step(message(3, 2, heartbeat()));
      expect(changed.reads).to.deep.equal([{ context: 'a', index: undefined }]);
    });

    it('is rejected when the request reaches a member that is not leader', () => {
      const member = new LoneMember();
      member.step(message(2, 1, { type: 'readIndex', context: 'a' }));
      expect(member.take('readIndexReply')[0]).to.include({ refused: true, index: 0 });
    });
  });

  describe('leader lease (thesis §6.4.1)', () => {
    const leased = (): LoneMember => {
      const member = leader({ leaseTicks: 6, checkQuorum: true });
      member.tick(2);
      member.answer(2, beat(roundOf(member)));
      return member;
    };
    const isLeased = (member: LoneMember): boolean => member.node.leaseValid(1);

    it('R31: must be shorter than the election timeout', () => {
      expect(() => new LoneMember({ leaseTicks: 10, checkQuorum: true })).to.throw(
        RaftInvariantError,
      );
    });

    it('lets the leader serve reads without contacting followers until the lease expires', () => {
      const member = leased();
      expect(member.do((node) => node.readIndex('a'))).to.deep.equal({
        kind: 'lease',
        index: 1,
        term: 1,
      });
      expect(member.take()).to.deep.equal([]);
      member.tick(5);
      expect(isLeased(member)).to.equal(true);
      member.tick(1);
      expect(isLeased(member)).to.equal(false);
      expect(member.do((node) => node.readIndex('b')).kind).to.equal('pending');
    });

    it('R32: is measured from when the heartbeats were sent, not from their replies', () => {
      const member = leader({ leaseTicks: 6, checkQuorum: true });
      member.tick(2);
      const round = roundOf(member);
      member.tick(5);
      member.answer(2, beat(round));
      expect(isLeased(member)).to.equal(true);
      member.tick(1);
      expect(isLeased(member)).to.equal(false);
    });

    it('R30: runs out while the process is paused, and is valid only in the term in which it was acquired', () => {
      const member = leased();
      expect(member.node.leaseValid(0)).to.equal(false);
      member.node.reportMissedTicks(6);
      expect(isLeased(member)).to.equal(false);
    });

    it('D03: a follower refuses votes for a full election timeout of ticks, not counting ticks missed in an event-loop stall', () => {
      const member = new LoneMember({ preVote: true, checkQuorum: true });
      member.step(message(2, 1, heartbeat()));
      member.node.reportMissedTicks(100);
      member.tick(9);
      member.take();
      member.step(message(3, 2, preVote([0, 0])));
      member.step(message(3, 2, vote([0, 0])));
      expect(member.take()).to.deep.equal([]);
      member.tick(1);
      member.step(message(3, 2, preVote([0, 0])));
      expect(member.take('preVoteReply')).to.have.length(1);
    });

    it('D03: ticks missed in an event-loop stall neither shorten the no-vote period after a restart nor time out pending reads', () => {
      const member = new LoneMember({ checkQuorum: true, silentTicks: 5 });
      member.node.reportMissedTicks(100);
      member.step(message(3, 1, vote([0, 0])));
      expect(member.take()).to.deep.equal([]);
      member.step(message(2, 1, heartbeat()));
      member.do((node) => node.readIndex('a'));
      member.node.reportMissedTicks(100);
      member.tick(1);
      expect(member.reads).to.deep.equal([]);
    });

    for (const held of ['disk', 'state machine'] as const) {
      it(`a leader does not count ticks missed in an event-loop stall towards the timeout for a hung ${held}`, () => {
        const member = leader({ stalledTicksMax: 40 });
        if (held === 'disk') member.holdsPersist = true;
        else member.holdsApply = true;
        member.do((node) => node.propose(Uint8Array.of(1)));
        member.acknowledge(2);
        member.acknowledge(3);
        member.node.reportMissedTicks(1000);
        member.tick(39);
        expect(member.node.isLeader).to.equal(true);
        member.tick(2);
        expect(member.node.isLeader).to.equal(false);
      });
    }

    it('D03: is given up for the rest of the term once the leader sends TimeoutNow, even if the leadership transfer fails', () => {
      const member = leased();
      expect(member.do((node) => node.transferLeadership(replicaId(2)))).to.equal(true);
      expect(member.take('timeoutNow')).to.have.length(1);
      expect(isLeased(member)).to.equal(false);
      member.tick(8);
      member.answer(2, beat(roundOf(member)));
      member.tick(4);
      member.answer(2, beat(roundOf(member)));
      expect(member.node.status()).to.include({ role: 'leader', transferTo: noReplica });
      expect(isLeased(member)).to.equal(false);
    });
  });

  describe('leadership transfer (thesis §3.10)', () => {
    it('waits until the target has the whole log, and rejects proposals meanwhile', () => {
      const member = leader();
      member.do((node) => {
        node.propose(payload);
        node.transferLeadership(replicaId(3));
      });
      expect(member.take('timeoutNow')).to.deep.equal([]);
      const verdict = member.do((node) => node.propose(payload));
      expect(verdict).to.deep.equal({ kind: 'refused', reason: 'transferring' });
      member.acknowledge(3);
      expect(member.take('timeoutNow').map(({ to }) => to)).to.deep.equal([3]);
    });

    it('is aborted after an election timeout, and can be retried with the same target', () => {
      const member = leader();
      member.do((node) => node.transferLeadership(replicaId(3)));
      expect(member.take('timeoutNow')).to.have.length(1);
      member.tick(10);
      expect(member.node.status().transferTo).to.equal(noReplica);
      expect(member.do((node) => node.propose(payload)).kind).to.equal('appended');
      member.acknowledge(3);
      member.take();
      member.do((node) => node.transferLeadership(replicaId(3)));
      expect(member.take('timeoutNow')).to.have.length(1);
    });

    it('makes a voter that receives TimeoutNow campaign at once, without a pre-vote', () => {
      const member = new LoneMember({ preVote: true, checkQuorum: true });
      member.step(message(2, 1, heartbeat()));
      member.take();
      member.answer(2, { type: 'timeoutNow', reserved: 0 });
      expect(member.node.status()).to.include({ role: 'candidate', term: 2 });
      expect(member.take('vote')[0]).to.include({ transfer: true });
    });

    it('ignores TimeoutNow from any member but the leader', () => {
      const member = new LoneMember();
      member.step(message(2, 1, heartbeat()));
      member.answer(3, { type: 'timeoutNow', reserved: 0 });
      expect(member.node.status().role).to.equal('follower');
    });
  });

  describe('a snapshot (paper §7)', () => {
    const image = (index: number, term: number): Body => ({
      type: 'snapshot',
      snapshot: { index, term, membership: { index: 0, membership: voters(1, 2, 3) } },
    });

    it("is requested by a leader whose log no longer has a follower's next entry", () => {
      const member = leader();
      for (let count = 0; count < 3; count++) member.do((node) => node.propose(payload));
      member.acknowledge(2);
      member.do((node) => node.compacted(4));
      member.answer(3, {
        type: 'appendReply',
        index: 4,
        rejected: true,
        hintIndex: 1,
        hintTerm: 1,
      });
      expect(member.snapshotsWanted).to.deep.equal([3]);
      member.do((node) => node.snapshotSent({ to: replicaId(3), index: 4, ok: true }));
      member.acknowledge(3);
      expect(member.node.status().progress[1]).to.include({ state: 'replicate', match: 4 });
    });

    it('is acknowledged only after it is installed and the log is reset (D15)', () => {
      const member = new LoneMember({}, stateWith([1]));
      member.step(message(2, 2, image(5, 2)));
      expect(member.restore).to.include({ index: 5, term: 2, from: 2 });
      member.take();
      member.holdsPersist = true;
      const { restore } = member;
      if (restore === undefined) throw new Error('nothing to restore');
      member.do((node) => node.restored(restore, true));
      expect(member.batch?.logReset).to.include({ index: 5, term: 2 });
      expect(member.take('appendReply')).to.deep.equal([]);
      member.persist();
      expect(member.take('appendReply')[0]).to.include({ rejected: false, index: 5 });
      expect(member.node.status()).to.include({
        firstIndex: 6,
        lastIndex: 5,
        appliedIndex: 5,
        commitIndex: 5,
      });
    });

    it('is not installed if the log already has its last entry, so that no acknowledged entry is lost', () => {
      const member = new LoneMember();
      member.step(message(2, 1, append([0, 0], [entry(1, 1), entry(2, 1), entry(3, 1)])));
      member.take();
      member.step(message(2, 1, image(2, 1)));
      expect(member.restore).to.equal(undefined);
      expect(member.node.status()).to.include({ lastIndex: 3, commitIndex: 2, appliedIndex: 2 });
      expect(member.take('appendReply')[0]).to.include({ rejected: false, index: 2 });
    });

    it('keeps the later log entries when it repairs a damaged state machine (figure 13, step 6)', () => {
      const member = new LoneMember({}, stateWith([1, 1, 1, 1], { restoring: true }));
      member.step(message(2, 1, image(2, 1)));
      const { restore } = member;
      if (restore === undefined) throw new Error('nothing to restore');
      member.take();
      member.do((node) => node.restored(restore, true));
      const { firstIndex, lastIndex, appliedIndex } = member.node.status();
      expect([firstIndex, lastIndex, appliedIndex]).to.deep.equal([1, 4, 2]);
      expect(member.take('appendReply')[0]).to.include({ rejected: false, index: 2 });
    });

    it("is not installed if its last index is below the follower's commit index, and the follower replies with that commit index", () => {
      const member = new LoneMember();
      member.step(message(2, 1, append([0, 0], [entry(1, 1), entry(2, 1)], 2)));
      member.take();
      member.step(message(2, 1, image(1, 1)));
      expect(member.restore).to.equal(undefined);
      expect(member.take('appendReply')[0]).to.include({ index: 2 });
    });

    it('R10: is not accepted while an earlier one is being installed, and the member does not campaign meanwhile', () => {
      const member = new LoneMember();
      member.step(message(2, 1, image(5, 1)));
      member.restore = undefined;
      member.step(message(2, 1, image(5, 1)));
      member.step(message(2, 1, image(7, 1)));
      expect(member.restore).to.equal(undefined);
      member.tick(100);
      expect(member.node.status()).to.include({ role: 'follower', term: 1, restoring: true });
    });

    it('D13, D15: is requested in every heartbeat reply by a member with a damaged state machine, until it arrives', () => {
      const member = new LoneMember({}, stateWith([1, 1], { restoring: true }));
      member.step(message(2, 1, heartbeat()));
      expect(member.take('appendReply')[0]).to.include({ rejected: true, index: 0 });
      member.step(message(2, 1, image(2, 1)));
      expect(member.restore).to.include({ index: 2 });
      member.take();
      member.step(message(2, 1, heartbeat()));
      expect(member.take('appendReply'), 'one is on its way').to.deep.equal([]);
    });

    it('D13: is sent to a member that requests it, even if that member has acknowledged the whole log', () => {
      const member = leader();
      member.answer(3, {
        type: 'appendReply',
        index: 0,
        rejected: true,
        hintIndex: 0,
        hintTerm: 0,
      });
      expect(member.snapshotsWanted).to.deep.equal([3]);
    });
  });
});
