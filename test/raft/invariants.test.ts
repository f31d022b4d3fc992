/** Checks that each invariant accepts a correct history and detects a violation. */
import { expect } from 'chai';
import { EntryKind, nodeId, replicaId } from '../../raft/index.js';
import type { Entry, Membership, Message, RaftStatus, ReplicaId, Term } from '../../raft/index.js';
import {
  GroupInvariants,
  InvariantViolation,
  checkMember,
  checkMembershipForm,
  checkMessage,
  checkDurableBeforeSend,
  checkRestart,
  holdsForQuorum,
} from './support/invariants.js';
import type { DurableState, Invariant, LogTerms } from './support/invariants.js';

const ids = (...numbers: number[]): ReplicaId[] => numbers.map((id) => replicaId(id));

function membership(
  changes: Partial<Record<'incoming' | 'outgoing' | 'learners', number[]>>,
): Membership {
  const { incoming = [1, 2, 3], outgoing = [], learners = [] } = changes;
  const all = [...new Set([...incoming, ...outgoing, ...learners])].sort((a, b) => a - b);
  return {
    incoming: ids(...incoming),
    outgoing: ids(...outgoing),
    learners: ids(...learners),
    learnersNext: [],
    autoLeave: false,
    members: all.map((id) => ({ id: replicaId(id), node: nodeId(id) })),
  };
}

const three = { index: 0, membership: membership({}) };

function status(changes: Partial<RaftStatus> = {}): RaftStatus {
  return {
    id: replicaId(1),
    role: 'follower',
    generation: 0,
    outdatedBy: 0,
    term: 3,
    vote: replicaId(2),
    leader: replicaId(2),
    firstIndex: 1,
    lastIndex: 9,
    persistedIndex: 8,
    commitIndex: 7,
    appliedIndex: 6,
    membership: three,
    transferTo: 0 as ReplicaId,
    restoring: false,
    quiet: false,
    progress: [],
    dropped: {},
    ...changes,
  };
}

const leading = { role: 'leader', vote: replicaId(1), leader: replicaId(1) } as const;

function progress(id: number, match: number, next = match + 1): RaftStatus['progress'][number] {
  const of = { id: replicaId(id), match, next };
  return { ...of, state: 'replicate', learner: false, recentlyActive: true };
}

/** Builds a log from the terms of its entries, starting at index 1. */
function log(...terms: Term[]): LogTerms {
  return { termAt: (index) => (index === 0 ? 0 : terms[index - 1]) };
}

function entry(index: number, term: number, text = ''): Entry {
  return { index, term, kind: EntryKind.command, data: new TextEncoder().encode(text) };
}

function violation(act: () => void): Invariant | undefined {
  try {
    act();
  } catch (error) {
    if (error instanceof InvariantViolation) return error.invariant;
    throw error;
  }
  return undefined;
}

describe('the Raft invariant checks for one member', () => {
  it('accept a healthy follower, candidate and leader', () => {
    checkMember(status(), undefined);
    checkMember(status({ commitIndex: 8, appliedIndex: 7, lastIndex: 10 }), status());
    const candidate = {
      role: 'candidate',
      term: 4,
      vote: replicaId(1),
      leader: 0 as ReplicaId,
    } as const;
    checkMember(status(candidate), status());
    const leader = { ...leading, progress: [progress(1, 8), progress(2, 9), progress(3, 0, 4)] };
    checkMember(status(leader), status(leader));
  });

  it('allow the applied index to be below the start of the log while a snapshot is being restored', () => {
    const damaged = { firstIndex: 5, appliedIndex: 2, restoring: true };
    checkMember(status(damaged), undefined);
    expect(
      violation(() => checkMember(status({ ...damaged, restoring: false }), undefined)),
    ).to.equal('index order');
  });

  const wrongAlone: readonly (readonly [string, Invariant, Partial<RaftStatus>])[] = [
    ['applied above commit', 'index order', { appliedIndex: 8, persistedIndex: 9 }],
    ['commit above last', 'index order', { commitIndex: 10 }],
    ['D12: applied above persisted', 'index order', { persistedIndex: 5 }],
    ['persisted above last', 'index order', { persistedIndex: 10 }],
    ['applied below the log', 'index order', { firstIndex: 8 }],
    ['a leader that names another one', 'role', { ...leading, leader: replicaId(2) }],
    ['a leader that voted for another one', 'role', { ...leading, vote: replicaId(2) }],
    [
      'a candidate that voted for another one',
      'role',
      { role: 'candidate', leader: 0 as ReplicaId },
    ],
    ['a follower that follows itself', 'role', { leader: replicaId(1) }],
    ['a follower with progress', 'role', { progress: [progress(2, 3)] }],
    ['match above last', 'progress', { ...leading, progress: [progress(2, 10)] }],
    ['next not above match', 'progress', { ...leading, progress: [progress(2, 5, 5)] }],
    [
      'D02 own entry counted before its sync',
      'progress',
      { ...leading, progress: [progress(1, 9)] },
    ],
  ];
  for (const [name, invariant, changes] of wrongAlone) {
    it(`reject ${name}`, () => {
      expect(violation(() => checkMember(status(changes), undefined))).to.equal(invariant);
    });
  }

  const wrongAfter: readonly (readonly [
    string,
    Invariant,
    Partial<RaftStatus>,
    Partial<RaftStatus>,
  ])[] = [
    ['a term that falls', 'monotonic state', { term: 4 }, {}],
    ['a second vote in a term', 'monotonic state', { vote: replicaId(3) }, {}],
    ['a commit index that falls', 'monotonic state', { commitIndex: 8 }, {}],
    ['an applied index that falls', 'monotonic state', { appliedIndex: 7 }, {}],
    ['a first index that falls', 'monotonic state', { firstIndex: 3 }, {}],
    ['a leader that cuts its log', 'leader append-only', { ...leading, lastIndex: 10 }, leading],
    [
      'a match index that falls',
      'progress',
      { ...leading, progress: [progress(1, 5), progress(2, 7), progress(3, 6)] },
      { ...leading, progress: [progress(1, 5), progress(2, 6), progress(3, 6)] },
    ],
    [
      'R23 a change on top of an uncommitted one',
      'one pending membership',
      { ...leading, membership: { index: 8, membership: membership({}) } },
      { ...leading, membership: { index: 9, membership: membership({}) } },
    ],
  ];
  for (const [name, invariant, before, now] of wrongAfter) {
    it(`reject ${name}`, () => {
      expect(violation(() => checkMember(status(now), status(before)))).to.equal(invariant);
    });
  }

  it('allow a new vote in a new term, log truncation on a follower, and a membership change after a committed one', () => {
    checkMember(status({ term: 4, vote: replicaId(3) }), status());
    checkMember(status({ lastIndex: 8 }), status());
    const older = { ...leading, membership: { index: 7, membership: membership({}) } };
    const newer = { ...leading, membership: { index: 9, membership: membership({}) } };
    checkMember(status(newer), status(older));
  });

  it("reject a membership that is unsorted, lists a member twice, or lacks a member's node", () => {
    checkMembershipForm(membership({ incoming: [1, 2], outgoing: [1, 3], learners: [4] }));
    const wrong = [
      membership({ incoming: [2, 1] }),
      membership({ incoming: [1, 1, 2] }),
      membership({ incoming: [1, 2], learners: [2] }),
      membership({ incoming: [1, 2], outgoing: [3], learners: [3] }),
      membership({ incoming: [], outgoing: [1, 2, 3] }),
      { ...membership({}), members: membership({ incoming: [1, 2] }).members },
      { ...membership({}), learnersNext: ids(1) },
    ];
    for (const form of wrong) {
      expect(violation(() => checkMembershipForm(form))).to.equal('membership form');
    }
  });

  it('reject a restart that lost the term, vote, commit index or applied index', () => {
    const durable = { hardState: { term: 3, vote: replicaId(2), commit: 7 }, appliedIndex: 6 };
    checkRestart(status(), durable);
    checkRestart(status({ term: 4, vote: 0 as ReplicaId }), durable);
    const forgotten = [
      { term: 2 },
      { vote: 0 as ReplicaId },
      { commitIndex: 6 },
      { appliedIndex: 5 },
    ];
    for (const changes of forgotten) {
      const restart = (): void => checkRestart(status(changes), durable);
      expect(violation(restart)).to.equal('monotonic state');
    }
  });
});

describe('the Raft invariant checks for a message', () => {
  const limits = { messageBytesMax: 10, entryBytesMax: 100 };
  const head = { from: replicaId(1), to: replicaId(2), term: 3 };
  const append = (entries: Entry[]): Message => {
    return { type: 'append', ...head, prevIndex: 4, prevTerm: 2, commit: 4, entries };
  };

  it('accept an append within the size limit, and a single oversized entry', () => {
    checkMessage(append([entry(5, 2, 'abcd'), entry(6, 3, 'efgh')]), limits);
    checkMessage(append([entry(5, 3, 'more than ten bytes')]), limits);
  });

  it('reject an append that is too large, has an index gap, or has decreasing terms', () => {
    const refused = (entries: Entry[]): Invariant | undefined =>
      violation(() => checkMessage(append(entries), limits));
    expect(refused([entry(5, 3, 'abcdef'), entry(6, 3, 'ghijkl')])).to.equal('bounded message');
    expect(refused([entry(6, 3)])).to.equal('message form');
    expect(refused([entry(5, 3), entry(6, 2)])).to.equal('message form');
    expect(refused([entry(5, 4)])).to.equal('message form');
    expect(refused([entry(5, 1)])).to.equal('message form');
  });

  it('reject a message addressed to its own sender', () => {
    const message: Message = {
      type: 'heartbeat',
      ...head,
      to: head.from,
      commit: 0,
      round: 1,
      quiet: false,
    };
    expect(violation(() => checkMessage(message, limits))).to.equal('message form');
  });
});

describe('the check that a Raft member persists its state before it sends a message that depends on it', () => {
  const durable = (term: number, vote: number, lastIndex: number): DurableState => ({
    hardState: { term, vote: vote as ReplicaId, commit: 0 },
    lastIndex,
    termAt: () => term,
  });
  const head = { from: replicaId(1), to: replicaId(2), term: 3 };
  const granted: Message = { type: 'voteReply', ...head, granted: true };
  const asked: Message = { type: 'vote', ...head, lastIndex: 4, lastTerm: 2, transfer: false };
  const acknowledged: Message = {
    type: 'appendReply',
    ...head,
    index: 5,
    rejected: false,
    hintIndex: 0,
    hintTerm: 0,
  };
  const broken = (message: Message, disk: DurableState): Invariant | undefined =>
    violation(() => checkDurableBeforeSend(message, disk));

  it('R01 unsynced-vote: allows a granted vote only when the vote is durable', () => {
    expect(broken(granted, durable(3, 2, 9))).to.equal(undefined);
    expect(broken(granted, durable(3, 0, 9))).to.equal('durable promise');
    expect(broken(granted, durable(2, 2, 9))).to.equal('durable promise');
    expect(broken({ ...granted, granted: false }, durable(2, 0, 9))).to.equal(undefined);
  });

  it("D02: allows a vote request only when the candidate's own vote is durable", () => {
    expect(broken(asked, durable(3, 1, 9))).to.equal(undefined);
    expect(broken(asked, durable(2, 1, 9))).to.equal('durable promise');
    expect(broken(asked, durable(3, 0, 9))).to.equal('durable promise');
  });

  it('R02 ack-before-fsync: allows an acknowledgement only when the entry is durable', () => {
    expect(broken(acknowledged, durable(3, 0, 5))).to.equal(undefined);
    expect(broken(acknowledged, durable(3, 0, 4))).to.equal('durable promise');
    expect(broken(acknowledged, durable(2, 0, 5))).to.equal('durable promise');
    expect(broken({ ...acknowledged, rejected: true }, durable(3, 0, 4))).to.equal(undefined);
  });

  it('allows a vote or acknowledgement of an old term once a later term is durable', () => {
    expect(broken(granted, durable(4, 0, 0))).to.equal(undefined);
    expect(broken(acknowledged, durable(4, 0, 0))).to.equal(undefined);
  });
});

describe('the Raft invariant checks across the members of a group', () => {
  const everywhere = (): boolean => true;
  const nowhere = (): boolean => false;
  const leader = (id: number, changes: Partial<RaftStatus> = {}): RaftStatus =>
    status({
      role: 'leader',
      id: replicaId(id),
      vote: replicaId(id),
      leader: replicaId(id),
      ...changes,
    });
  const commit = (
    group: GroupInvariants,
    by: RaftStatus,
    terms: LogTerms,
    durable: (id: ReplicaId) => boolean = everywhere,
  ): void => group.checkCommitAdvance(by, terms, by.membership.membership, durable);

  it('election safety: reject two leaders in one term', () => {
    const group = new GroupInvariants();
    group.checkLeader(leader(1), log());
    group.checkLeader(leader(1), log());
    group.checkLeader(leader(2, { term: 4 }), log());
    expect(violation(() => group.checkLeader(leader(2), log()))).to.equal('election safety');
  });

  it('log matching: reject a different entry or predecessor at the same index and term', () => {
    const group = new GroupInvariants();
    group.checkAppended(entry(5, 3, 'x'), 2);
    group.checkAppended(entry(5, 3, 'x'), 2);
    group.checkAppended(entry(5, 4, 'y'), 3);
    expect(violation(() => group.checkAppended(entry(5, 3, 'z'), 2))).to.equal('log matching');
    expect(violation(() => group.checkAppended(entry(5, 3, 'x'), 1))).to.equal('log matching');
  });

  it('leader completeness: reject a leader that lacks committed entries of earlier terms', () => {
    const group = new GroupInvariants();
    commit(group, leader(1, { commitIndex: 2 }), log(3, 3));
    group.checkLeader(leader(2, { term: 5 }), log(3, 3, 5));
    const late = (): void => group.checkLeader(leader(3, { term: 6 }), log(3));
    expect(violation(late)).to.equal('leader completeness');
    const other = (): void => group.checkLeader(leader(3, { term: 7 }), log(3, 4));
    expect(violation(other)).to.equal('leader completeness');
  });

  it('leader completeness: accept a leader that lacks only compacted entries or entries committed in a later term', () => {
    const group = new GroupInvariants();
    commit(group, leader(1, { term: 5, commitIndex: 2 }), log(3, 5));
    group.checkLeader(leader(2, { term: 4 }), log(3, 4));
    group.checkLeader(leader(3, { term: 6, firstIndex: 4 }), log());
  });

  it('durable quorum: reject a commit without a majority of both the incoming and the outgoing voters', () => {
    const joint = membership({ incoming: [1, 2, 3], outgoing: [3, 4, 5] });
    const by = leader(1, { commitIndex: 1, membership: { index: 0, membership: joint } });
    const has =
      (...having: number[]) =>
      (id: ReplicaId): boolean =>
        having.includes(id);
    const attempt = (durable: (id: ReplicaId) => boolean): Invariant | undefined =>
      violation(() => commit(new GroupInvariants(), by, log(3), durable));
    expect(attempt(has(1, 2, 3, 4))).to.equal(undefined);
    expect(attempt(has(1, 2, 3))).to.equal('durable quorum');
    expect(attempt(has(3, 4, 5))).to.equal('durable quorum');
    expect(attempt(nowhere)).to.equal('durable quorum');
  });

  it('R07 commit-past-verified: reject a follower commit that no leader made, or that covers a different entry', () => {
    const group = new GroupInvariants();
    commit(group, leader(1, { commitIndex: 2 }), log(3, 3));
    group.checkApplied(replicaId(1), entry(1, 3));
    group.checkApplied(replicaId(1), entry(2, 3));
    commit(group, status({ commitIndex: 2 }), log(3, 3));
    const beyond = (): void => commit(group, status({ commitIndex: 3 }), log(3, 3, 3));
    expect(violation(beyond)).to.equal('commit known to a leader');
    const another = (): void => commit(group, status({ commitIndex: 2 }), log(3, 2));
    expect(violation(another)).to.equal('state machine safety');
    const none = (): void => commit(group, status({ commitIndex: 2 }), log(3));
    expect(violation(none)).to.equal('index order');
  });

  it('state machine safety: reject applying an uncommitted entry, or different entries at one index', () => {
    const group = new GroupInvariants();
    commit(group, leader(1, { commitIndex: 1 }), log(3));
    group.checkApplied(replicaId(1), entry(1, 3, 'x'));
    group.checkApplied(replicaId(2), entry(1, 3, 'x'));
    const apply = (one: Entry): Invariant | undefined =>
      violation(() => group.checkApplied(replicaId(3), one));
    expect(apply(entry(1, 3, 'y'))).to.equal('state machine safety');
    expect(apply(entry(1, 2, 'x'))).to.equal('state machine safety');
    expect(apply(entry(2, 3, 'z'))).to.equal('commit known to a leader');
    expect(group.findAppliedEntry(1)).to.deep.equal(entry(1, 3, 'x'));
    expect(group.applied).to.have.length(1);
  });

  it('define a quorum as a majority of both the incoming and the outgoing voters', () => {
    const of = (form: Membership, ...having: number[]): boolean =>
      holdsForQuorum(form, (id) => having.includes(id));
    expect(of(membership({ incoming: [1, 2] }), 1)).to.equal(false);
    expect(of(membership({ incoming: [1, 2, 3] }), 1, 3)).to.equal(true);
    expect(of(membership({ incoming: [1, 2, 3, 4] }), 1, 2)).to.equal(false);
    expect(of(membership({ incoming: [1], outgoing: [2, 3] }), 1, 2)).to.equal(false);
    expect(of(membership({ incoming: [1], learners: [2] }), 2)).to.equal(false);
  });
});
