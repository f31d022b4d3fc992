/** Property tests of membership changes and of the membership encoding. */
import { expect } from 'chai';
import fc from 'fast-check';
import { decodeMembership, encodeMembership, isJoint, createMembership } from '../../raft/index.js';
import type { Membership, ReplicaId } from '../../raft/index.js';
import { checkMembershipForm, holdsForQuorum } from './support/invariants.js';
import { enterChange, leaveJoint } from '../../raft/membership.js';
import { ids, members } from './support/lone-member.js';
import { cases } from '../support/cases.js';

const numbers = Array.from({ length: 7 }, (_, at) => at + 1);
const some = (minLength = 0): fc.Arbitrary<number[]> => fc.subarray(numbers, { minLength });

const change = fc.tuple(some(), some(), some()).map(([voters, learners, gone]) => ({
  addVoters: members(...voters),
  addLearners: members(...learners),
  remove: ids(...gone),
}));

const changes = fc.array(change, { minLength: 1, maxLength: 12 });

/**
 * Returns the sequence of memberships that the valid changes produce, including each joint step.
 */
function chain(
  start: Membership,
  wanted: readonly Parameters<typeof enterChange>[1][],
): Membership[] {
  const list = [start];
  for (const next of wanted) {
    const current = list.at(-1) ?? start;
    const entered = enterChange(current, next);
    if (entered === undefined) continue;
    list.push(entered);
    if (isJoint(entered)) list.push(leaveJoint(entered));
  }
  return list;
}

/** Enumerates the minimal quorums of a membership as bit sets, in which bit n is replica n + 1. */
function quorums(membership: Membership): number[] {
  const found: number[] = [];
  for (let set = 0; set < 1 << numbers.length; set++) {
    const holds = (id: ReplicaId): boolean => ((set >> (id - 1)) & 1) === 1;
    if (holdsForQuorum(membership, holds)) found.push(set);
  }
  // Only minimal quorums matter: a superset intersects every set that its subset does.
  return found.filter((set) => !found.some((other) => other < set && (other & set) === other));
}

describe('a Raft membership (the voters and learners of a group)', () => {
  it('drops the removed voters when it leaves a joint configuration', () => {
    const removal = { addVoters: [], addLearners: [], remove: ids(3) };
    const joint = enterChange(createMembership(members(1, 2, 3)), removal);
    expect(joint && leaveJoint(joint)).to.deep.equal(createMembership(members(1, 2)));
  });

  it('has quorums that intersect every quorum of the membership that follows it in a change', () => {
    fc.assert(
      fc.property(some(1), changes, (voters, wanted) => {
        const list = chain(createMembership(members(...voters)), wanted);
        for (let at = 1; at < list.length; at++) {
          const [before, after] = [list[at - 1], list[at]];
          if (before === undefined || after === undefined) continue;
          for (const one of quorums(before)) {
            for (const other of quorums(after)) {
              expect(one & other, `${one.toString(2)} and ${other.toString(2)}`).to.not.equal(0);
            }
          }
        }
      }),
      { numRuns: cases(60) },
    );
  });

  it('is valid and has voters after any change', () => {
    fc.assert(
      fc.property(some(1), changes, (voters, wanted) => {
        for (const one of chain(createMembership(members(...voters)), wanted)) {
          checkMembershipForm(one);
          expect(one.incoming.length).to.be.above(0);
          expect(one.autoLeave).to.equal(isJoint(one));
        }
      }),
    );
  });

  it('changes through a joint configuration unless only learners change', () => {
    fc.assert(
      fc.property(some(1), change, (voters, wanted) => {
        const start = createMembership(members(...voters));
        const entered = enterChange(start, wanted);
        if (entered === undefined) return;
        const same = String(entered.incoming) === String(start.incoming);
        expect(isJoint(entered)).to.equal(!same);
        if (!same) expect(entered.outgoing).to.deep.equal(start.incoming);
        expect(enterChange(entered, wanted) === undefined || same).to.equal(true);
      }),
    );
  });

  it('has exactly the requested members after a change', () => {
    fc.assert(
      fc.property(some(1), change, (voters, wanted) => {
        const start = createMembership(members(...voters));
        const entered = enterChange(start, wanted);
        if (entered === undefined) return;
        const end = isJoint(entered) ? leaveJoint(entered) : entered;
        const added = new Set(wanted.addVoters.map(({ id }) => id));
        const stays = start.incoming.filter((id) => !wanted.remove.includes(id));
        expect(end.incoming).to.have.members([...stays, ...added]);
        expect(end.outgoing).to.deep.equal([]);
        expect(end.learners).to.have.members(wanted.addLearners.map(({ id }) => id));
        expect(end.members.map(({ id }) => id)).to.have.members([...end.incoming, ...end.learners]);
      }),
    );
  });

  it('round-trips through encoding and decoding', () => {
    fc.assert(
      fc.property(some(1), changes, (voters, wanted) => {
        for (const one of chain(createMembership(members(...voters)), wanted)) {
          expect(decodeMembership(encodeMembership(one))).to.deep.equal(one);
        }
      }),
    );
  });

  it('round-trips when it is empty, as for a newly added replica', () => {
    const nobody = createMembership([]);
    expect(decodeMembership(encodeMembership(nobody))).to.deep.equal(nobody);
  });

  it('decodes from arbitrary bytes to a valid membership or throws RangeError', () => {
    const start = encodeMembership(createMembership(members(1, 2, 3), members(4)));
    const damage = fc.array(fc.tuple(fc.nat(start.length - 1), fc.nat(255)), {
      minLength: 1,
      maxLength: 3,
    });
    fc.assert(
      fc.property(damage, fc.nat(start.length), (bytes, length) => {
        const damaged = Uint8Array.from(start);
        for (const [at, value] of bytes) damaged[at] = value;
        for (const given of [damaged, damaged.subarray(0, length)]) {
          let decoded: Membership;
          try {
            decoded = decodeMembership(given);
          } catch (error) {
            expect(error).to.be.instanceOf(RangeError);
            continue;
          }
          checkMembershipForm(decoded);
        }
      }),
      { numRuns: cases(2000) },
    );
  });

  it('is encoded with a version, and an unknown version is rejected (D16)', () => {
    const bytes = encodeMembership(createMembership(members(1)));
    expect(bytes[0]).to.equal(1);
    bytes[0] = 2;
    expect(() => decodeMembership(bytes)).to.throw(RangeError, 'version 2');
  });
});
