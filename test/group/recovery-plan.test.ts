import { expect } from 'chai';
import fc from 'fast-check';
import {
  createGeneration,
  planRecovery,
  generationRandomBound,
  type PlanOptions,
  type RecoveryPlan,
  type ReplicaListing,
} from '../../src/group/recovery-plan.js';

/** Builds the listing of replica n on node n. */
function listing(n: number, changes: Partial<ReplicaListing> = {}): ReplicaListing {
  return {
    group: 1,
    replica: n,
    node: n,
    generation: 0,
    term: 5,
    lastIndex: 10,
    lastTerm: 5,
    commitIndex: 10,
    appliedIndex: 10,
    majorities: [[1, 2, 3, 4, 5]],
    members: [1, 2, 3, 4, 5].map((id) => ({ replica: id, node: id })),
    usable: true,
    reason: '',
    ...changes,
  };
}

function planned(
  listings: readonly ReplicaListing[],
  options: Partial<PlanOptions> = {},
): RecoveryPlan {
  return planRecovery(listings, { force: false, giveUpUnusable: false, generation: 7, ...options });
}

describe('D07: the plan for a forced recovery (restarting a Raft group without quorum from one surviving replica)', () => {
  it('chooses the log with the highest last term, then with the highest index', () => {
    const longer = listing(1, { lastTerm: 4, lastIndex: 99 });
    const { recoveries } = planned([longer, listing(2)]);
    expect(recoveries).to.deep.equal([
      { group: 1, replica: 2, node: 2, generation: 7, lastIndex: 10, lastTerm: 5, lost: [3, 4, 5] },
    ]);
  });

  it('skips a group that still has a majority, unless overridden', () => {
    const three = [listing(1), listing(2), listing(3)];
    const nothing = { recoveries: [], alive: [1], hopeless: [], passedOver: [] };
    expect(planned(three)).to.deep.equal(nothing);
    expect(planned(three, { force: true }).recoveries).to.have.length(1);
  });

  it('recovers a group in joint consensus that has a majority in only one of its two configurations', () => {
    const joint = {
      majorities: [
        [1, 2, 3],
        [3, 4, 5],
      ],
    };
    const { recoveries } = planned([listing(1, joint), listing(2, joint)]);
    expect(recoveries).to.have.length(1);
  });

  it('ignores replicas that predate an earlier forced recovery, even if their logs are longer', () => {
    const old = [listing(1, { lastIndex: 99 }), listing(2), listing(3)];
    const newer = listing(4, { generation: 9, majorities: [[4, 6]] });
    const { recoveries } = planned([...old, newer]);
    expect(recoveries.map(({ replica, generation }) => [replica, generation])).to.deep.equal([
      [4, 10],
    ]);
  });

  it('never chooses a damaged replica, and reports a group that has only damaged ones', () => {
    const damaged = { usable: false, reason: 'half a snapshot' };
    const same = listing(1, damaged);
    expect(planned([same, listing(2)]).recoveries[0]?.replica).to.equal(2);
    expect(planned([same]).hopeless).to.deep.equal([1]);
  });

  it('chooses an older log over a newer but unusable one only if the operator allows that, and reports the skipped replica', () => {
    const newer = listing(1, { usable: false, reason: 'half a snapshot', lastIndex: 99 });
    const asked = planned([newer, listing(2)]);
    expect(asked).to.deep.include({ recoveries: [], hopeless: [], passedOver: [newer] });
    const told = planned([newer, listing(2)], { giveUpUnusable: true });
    expect(told.recoveries[0]?.replica).to.equal(2);
    expect(told.passedOver).to.deep.equal([newer]);
  });

  it('gets a unique generation (recovery epoch), higher than that of earlier plans', () => {
    const wall = fc.integer({ min: 1_700_000_000, max: 8_000_000_000 }).map((s) => s * 1000);
    const random = fc.integer({ min: 0, max: generationRandomBound - 1 });
    const plan = fc.record({ wall, random });
    fc.assert(
      fc.property(plan, plan, (one, other) => {
        const [a, b] = [one, other].map(({ wall: ms, random: r }) => createGeneration(ms, r));
        if (a === undefined || b === undefined) throw new Error('two plans');
        expect(Number.isSafeInteger(a)).to.equal(true);
        expect(a === b).to.equal(one.wall === other.wall && one.random === other.random);
        if (one.wall < other.wall) expect(a).to.be.lessThan(b);
      }),
    );
  });
});

describe('D844: the plan that keeps the history of a contradicted node', () => {
  /** Builds the listing of a log that has the term 5 up to `forkIndex`, and then the term 6. */
  const forked = (
    n: number,
    group: number,
    forkIndex: number,
    lastIndex: number,
  ): ReplicaListing => {
    const termRuns = [
      { from: 1, term: 5 },
      { from: forkIndex + 1, term: 6 },
    ];
    return listing(n, { group, lastIndex, commitIndex: lastIndex, lastTerm: 6, termRuns });
  };
  const stopped = (group: number): ReplicaListing =>
    listing(3, { group, termRuns: [{ from: 1, term: 5 }] });
  const keptNodes = [{ node: 3, group: 1 }];

  it('continues from that node in every group that contradicts it, and leaves the others alone', () => {
    const compacted = { lastIndex: 30, lastTerm: 6, termRuns: [{ from: 20, term: 6 }] };
    const listings = [1, 2].flatMap((n) => [
      // The terms show nothing in the group that has stopped the node.
      listing(n, { group: 1, lastIndex: 20 }),
      forked(n, 2, 5, 6),
      forked(n, 3, 9, 20),
      forked(n, 4, 10, 20),
      listing(n, { group: 5, ...compacted }),
    ]);
    listings.push(...[1, 2, 3, 4, 5].map(stopped));
    const { recoveries, alive } = planned(listings, { keptNodes });
    expect(recoveries.map(({ group, node }) => `${group}@${node}`).join()).to.equal('1@3,2@3,3@3');
    expect(alive).to.deep.equal([4, 5]);
    expect(planned(listings).recoveries).to.deep.equal([]);
  });

  it('does not fall back to the other history if its replica is unusable', () => {
    const listings = [forked(1, 1, 5, 6), forked(2, 1, 5, 6), { ...stopped(1), usable: false }];
    expect(planned(listings, { keptNodes })).to.deep.include({ recoveries: [], hopeless: [1] });
  });
});
