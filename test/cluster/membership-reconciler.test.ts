import { expect } from 'chai';
import fc from 'fast-check';
import {
  isJoint,
  isVoter,
  createMembership,
  nodeId,
  noReplica,
  replicaId,
  type Member,
  type Membership,
  type NodeId,
  type ReplicaId,
} from '../../raft/index.js';
import { enterChange, leaveJoint } from '../../raft/membership.js';
import {
  nextMembershipStep,
  type MembershipStep,
} from '../../src/cluster/membership-reconciler.js';

type Status = Parameters<typeof nextMembershipStep>[0];

const idMax = 8;

/** Replicas n and 10 + n are both on node 10 + n. */
function member(id: number): Member {
  return { id: replicaId(id), node: nodeId(10 + (id % 10)) };
}

interface Situation {
  readonly voters: readonly number[];
  readonly learners?: readonly number[];
  readonly leader?: number;
  readonly wanted: readonly number[];
  readonly down?: readonly number[];
  readonly nextReplicaId?: number;
  readonly status?: Partial<Status>;
}

function statusOf(membership: Membership, leader: ReplicaId, index = 90): Status {
  return {
    id: leader,
    role: 'leader',
    commitIndex: 100,
    membership: { index, membership },
    transferTo: noReplica,
  };
}

function stepIn(situation: Situation): MembershipStep | undefined {
  const { voters, learners = [], leader = voters[0] ?? 1, wanted, down = [] } = situation;
  const { nextReplicaId = idMax + 11 } = situation;
  const status = statusOf(
    createMembership(voters.map(member), learners.map(member)),
    replicaId(leader),
  );
  return nextMembershipStep(
    { ...status, ...situation.status },
    {
      replicas: wanted.map(member).map(({ id, node }) => ({ replica: id, node })),
      nextReplicaId,
      isConnected: (node: NodeId) => !down.some((id) => member(id).node === node),
    },
  );
}

function adds(...ids: readonly number[]): MembershipStep {
  const change = { basedOn: 90, addVoters: [], addLearners: ids.map(member), remove: [] };
  return { kind: 'change', change };
}

function removes(...ids: readonly number[]): MembershipStep {
  const change = { basedOn: 90, addVoters: [], addLearners: [], remove: ids.map(replicaId) };
  return { kind: 'change', change };
}

function handsOverTo(...ids: readonly number[]): MembershipStep {
  const candidates = ids.map(member).map(({ id, node }) => ({ replica: id, node }));
  return { kind: 'handOver', candidates };
}

const joint = enterChange(createMembership([1, 2, 3].map(member)), {
  addVoters: [member(4)],
  addLearners: [],
  remove: [],
});

const table: readonly (readonly [string, Situation, MembershipStep | undefined])[] = [
  ['does nothing if the members match', { voters: [1, 2, 3], wanted: [1, 2, 3] }, undefined],
  ['adds a missing replica as a learner', { voters: [1, 2, 3], wanted: [1, 2, 4] }, adds(4)],
  ['adds two replicas in one change', { voters: [1, 2], wanted: [3, 1, 4] }, adds(3, 4)],
  [
    'D06: first removes an old replica that shares a node with a wanted one',
    { voters: [1, 2, 3], learners: [13], wanted: [1, 2, 13] },
    removes(3),
  ],
  [
    'D06: removes two old replicas on the nodes of wanted ones before adding any',
    { voters: [1, 2, 3, 4, 5], wanted: [3, 4, 5, 11, 12], leader: 3 },
    removes(1, 2),
  ],
  [
    'D06: transfers leadership if the leader shares a node with a wanted replica',
    { voters: [1, 2, 3], learners: [11], wanted: [2, 3, 11] },
    handsOverTo(2, 3),
  ],
  [
    'D06: keeps an old replica on the node of a wanted one if the majority needs it',
    { voters: [1, 2, 3], learners: [13], wanted: [1, 2, 13], down: [2] },
    undefined,
  ],
  [
    'D06: no replica is removed before the learner has caught up',
    { voters: [1, 2, 3], learners: [4], wanted: [1, 2, 4] },
    undefined,
  ],
  [
    'unwanted replicas are removed once the learner votes',
    { voters: [1, 2, 3, 4], wanted: [1, 2, 4] },
    removes(3),
  ],
  [
    'all unwanted replicas, learners too, are removed in one change',
    { voters: [1, 2, 3, 4], learners: [5], wanted: [1, 4] },
    removes(2, 3, 5),
  ],
  [
    'an unwanted leader transfers leadership to a wanted replica, in the order of the topology',
    { voters: [1, 2, 3, 4], wanted: [3, 2, 4] },
    handsOverTo(3, 2, 4),
  ],
  [
    'transfers leadership to no replica that is disconnected',
    { voters: [1, 2, 3, 4, 5], wanted: [3, 2, 4, 5], down: [3] },
    handsOverTo(2, 4, 5),
  ],
  [
    'no replica is removed if the remaining ones have no live majority',
    { voters: [1, 2, 3, 4], wanted: [1, 2, 4], down: [2, 4] },
    undefined,
  ],
  [
    'a disconnected unwanted replica is removed if two of the remaining three are connected',
    { voters: [1, 2, 3, 4], wanted: [1, 2, 4], down: [2, 3] },
    removes(3),
  ],
  [
    "D06: an old topology, which does not know a member's id, removes nothing",
    { voters: [1, 2, 4], wanted: [1, 2, 3], nextReplicaId: 4 },
    undefined,
  ],
  [
    'nothing is removed if the topology names no replica',
    { voters: [1, 2, 3], wanted: [] },
    undefined,
  ],
  [
    'a follower does nothing',
    { voters: [1, 2, 3], wanted: [1, 2, 4], status: { role: 'follower' } },
    undefined,
  ],
  [
    'nothing changes during a leadership transfer',
    { voters: [1, 2, 3], wanted: [1, 2, 4], status: { transferTo: replicaId(2) } },
    undefined,
  ],
  [
    'nothing changes before the last change is committed',
    { voters: [1, 2, 3], wanted: [1, 2, 4], status: { commitIndex: 89 } },
    undefined,
  ],
  [
    'the Raft core leaves a joint membership by itself',
    {
      voters: [1, 2, 3],
      wanted: [1, 2, 4],
      status: { membership: { index: 90, membership: joint ?? createMembership([]) } },
    },
    undefined,
  ],
];

/**
 * Simulates how Raft and the network execute membership steps. `choose` picks one of the possible
 * events.
 */
class Model {
  membership: Membership;
  leader: ReplicaId;
  index = 1;

  constructor(membership: Membership, leader: ReplicaId) {
    this.membership = membership;
    this.leader = leader;
  }

  take(step: MembershipStep): void {
    if (step.kind === 'handOver') {
      const candidates = step.candidates.map(({ replica }) => replica);
      expect(this.membership.incoming).to.include.members(candidates);
      this.leader = candidates[0] ?? this.leader;
      return;
    }
    expect(step.change.basedOn).to.equal(this.index);
    const next = enterChange(this.membership, step.change);
    if (next === undefined) throw new Error('the core refuses the change');
    this.follow(next);
  }

  /** Promotes a learner that has caught up to a voter. */
  promote(): boolean {
    const [first] = this.membership.learners;
    const caughtUp = this.membership.members.find(({ id }) => id === first);
    if (caughtUp === undefined) return false;
    const change = { addVoters: [caughtUp], addLearners: [], remove: [] };
    this.follow(enterChange(this.membership, change) ?? this.membership);
    return true;
  }

  private follow(next: Membership): void {
    this.membership = isJoint(next) ? leaveJoint(next) : next;
    this.index++;
    if (!isVoter(this.membership, this.leader)) throw new Error('the leader removed itself');
  }
}

const ids = fc.uniqueArray(fc.integer({ min: 1, max: idMax }), { minLength: 1, maxLength: idMax });

describe('shard membership changes', () => {
  for (const [title, situation, expected] of table) {
    it(title, () => {
      expect(stepIn(situation)).to.deep.equal(expected);
    });
  }

  it('D06: reaches any target membership in a bounded number of steps, without removing a replica too early', () => {
    fc.assert(
      fc.property(ids, ids, ids, fc.nat(), (voters, learners, wanted, seed) => {
        const learning = learners.filter((id) => !voters.includes(id));
        const leader = replicaId(voters[seed % voters.length] ?? 1);
        const model = new Model(createMembership(voters.map(member), learning.map(member)), leader);
        const replicas = wanted.map(member).map(({ id, node }) => ({ replica: id, node }));
        const facts = { replicas, nextReplicaId: idMax + 1, isConnected: () => true };
        let steps = 0;
        for (;;) {
          const { membership } = model;
          const status = statusOf(membership, model.leader, model.index);
          const step = nextMembershipStep(status, facts);
          if (step === undefined && !model.promote()) break;
          if (step !== undefined) model.take(step);
          if (
            step?.kind === 'change' &&
            step.change.remove.some((id) => membership.incoming.includes(id))
          ) {
            for (const { replica } of replicas)
              expect(membership.incoming, 'voters before a removal').to.include(replica);
          }
          // The bound allows one step to add, one per learner promotion, one to transfer
          // leadership, and one to remove.
          expect(++steps).to.be.at.most(3 + 2 * idMax);
        }
        const named = [...wanted].sort((a, b) => a - b);
        expect(model.membership.incoming).to.deep.equal(named);
        expect(model.membership.members.map(({ id }) => id)).to.deep.equal(named);
      }),
    );
  });
});
