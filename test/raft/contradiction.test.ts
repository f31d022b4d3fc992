import { expect } from 'chai';
import { createMembership, noReplica, type RestoredState } from '../../raft/index.js';
import {
  LoneMember,
  append,
  entry,
  heartbeat,
  members,
  message,
  stateWith,
  voters,
  type Body,
} from './support/lone-member.js';

/** Creates a member whose log has the terms 1, 1, 2, 2, 2, 2, of which five entries are committed and applied. */
function createFollower(more: Parameters<typeof stateWith>[1] = {}): LoneMember {
  const hardState = { term: 2, vote: noReplica, commit: 5 };
  return new LoneMember({}, stateWith([1, 1, 2, 2, 2, 2], { hardState, appliedIndex: 5, ...more }));
}

const snapshot = (index: number, term: number): Body => ({
  type: 'snapshot',
  snapshot: { index, term, membership: { index: 0, membership: voters(1, 2, 3) } },
});

/** Starts a read under the leader of `term`, which answers it with `index`. */
function read(member: LoneMember, term: number, index: number): void {
  member.step(message(2, term, heartbeat()));
  member.do((node) => node.readIndex('a'));
  member.take();
  member.answer(2, { type: 'readIndexReply', context: 'a', index, refused: false });
}

function expectStop(member: LoneMember, index: number): void {
  expect(member.node.contradictedIndex).to.equal(index);
  expect(member.take()).to.deep.equal([]);
  expect(member.reads).to.deep.equal([]);
  expect(member.restore).to.equal(undefined);
  expect(member.node.status()).to.include({ lastIndex: 6, commitIndex: 5 });
}

const variants: Record<string, () => LoneMember> = {
  'a voter': () => createFollower(),
  'a learner': () => createFollower({ membership: createMembership(members(2, 3), members(1)) }),
  'a member that waits for a snapshot': () => createFollower({ restoring: true }),
  'a member that waits for a rebuild': () => {
    const member = createFollower();
    member.do((node) => node.setQuarantine('rebuild'));
    return member;
  },
  'a member that has compacted its log': () => {
    const member = createFollower();
    member.do((node) => node.compacted(6));
    return member;
  },
};

describe('a follower whose committed entry a leader contradicts', () => {
  const contradictions: readonly (readonly [what: string, body: Body, index: number])[] = [
    ['the no-op of a leader with a shorter log', append([3, 2], [entry(4, 3)]), 4],
    ['another previous entry below its commit index', append([4, 3], []), 4],
    ['another previous entry at its commit index', append([5, 3], [entry(6, 3)]), 5],
    ['an older term after its commit index', append([9, 1], [entry(10, 3)]), 5],
    ['a snapshot below its commit index', snapshot(4, 3), 4],
    ['a snapshot at its commit index', snapshot(5, 3), 5],
    ['a longer snapshot of an older term', snapshot(9, 1), 5],
  ];
  for (const [what, body, index] of contradictions)
    it(`D840: stops without a reply at ${what}`, () => {
      for (const create of Object.values(variants)) {
        const member = create();
        member.step(message(2, 3, body));
        expectStop(member, index);
      }
    });

  for (const [what, term, index, contradicted] of [
    ['lies below its commit index', 3, 4, 5],
    ['lies below its commit index, in a term that had two leaders', 2, 4, 5],
    ['names one of its committed entries of an older term', 3, 5, 5],
  ] as const)
    it(`D841: serves no read whose index ${what}`, () => {
      const member = createFollower();
      read(member, term, index);
      expectStop(member, contradicted);
    });
});

describe('a follower whose leader has all committed entries', () => {
  it('D842: does not stop at old or repeated messages, whether or not it has compacted their entries', () => {
    const old = [
      append([0, 0], [entry(1, 1), entry(2, 1), entry(3, 2)]),
      append([2, 1], []),
      snapshot(2, 1),
      snapshot(4, 2),
    ];
    for (const [name, create] of Object.entries(variants)) {
      const member = create();
      for (const body of [...old, ...old]) member.step(message(2, 3, body));
      expect(member.node.contradictedIndex, name).to.equal(0);
    }
  });

  it('D842: replaces an entry that is not committed', () => {
    const member = createFollower();
    member.step(message(2, 3, append([5, 2], [entry(6, 3)], 6)));
    expect(member.node.contradictedIndex).to.equal(0);
    expect(member.applied).to.deep.equal([entry(6, 3)]);
  });

  it('D842: does not stop at the entries of a deposed leader, or of another generation', () => {
    const member = createFollower({ generation: 7 });
    const other = append([2, 1], [entry(3, 1)], 2);
    member.do((node) => node.step(message(2, 1, other), 7));
    for (const generation of [0, 8])
      member.do((node) => node.step(message(2, 3, other), generation));
    expect(member.node.contradictedIndex).to.equal(0);
  });

  it('D842: serves a read whose reply arrives after later commits', () => {
    const member = createFollower();
    member.step(message(2, 2, heartbeat()));
    member.do((node) => node.readIndex('a'));
    member.answer(2, heartbeat(6));
    member.answer(2, { type: 'readIndexReply', context: 'a', index: 5, refused: false });
    expect(member.reads).to.deep.equal([{ context: 'a', index: 5 }]);
  });
});

// As in figure 8 of the paper, the leader of term 4 has committed entry 2 of term 2. This member has applied
// that entry, and crashed before term 4 was durable. The deposed leader of term 3 has another entry 2.
describe('a follower that has forgotten the term in which an applied entry was committed', () => {
  const restart = (hardState: RestoredState['hardState']): LoneMember =>
    new LoneMember({}, stateWith([1, 2], { hardState, appliedIndex: 2 }));
  const stored = { term: 2, vote: noReplica, commit: 1 };

  it('D842: ignores the entry of a deposed leader, also after another restart', () => {
    const deposed = message(2, 3, append([1, 1], [entry(2, 3)], 1));
    const first = restart(stored);
    first.holdsPersist = true;
    first.step(deposed);
    expect(first.batch?.hardState).to.include({ term: 3 });
    const second = restart(first.batch?.hardState ?? stored);
    second.step(deposed);
    first.persist();
    for (const member of [first, second]) {
      expect(member.node.contradictedIndex).to.equal(0);
      expect(member.take()).to.deep.equal([]);
    }
  });

  it('D840: stops once that leader has committed its entry', () => {
    const member = restart(stored);
    member.step(message(2, 3, append([1, 1], [entry(2, 3)], 2)));
    expect(member.node.contradictedIndex).to.equal(2);
  });
});
