/** Reads on all followers, while leaders are deposed without learning of it. */
import { expect } from 'chai';
import type { ReplicaId } from '../../../raft/index.js';
import { chooseSize, itWithAllCases } from '../../support/cases.js';
import { Coverage } from '../coverage.js';
import { SimRandom } from '../random.js';
import { CoreSim } from './core-sim.js';
import { shortReads } from './read-checks.js';
import type { SimMember } from './sim-member.js';
import { drawSwarm, type SwarmPlan } from './swarm.js';

const stormMs = 10_000;

function drawPlan(seed: number): SwarmPlan {
  const plan = drawSwarm(seed);
  const { options, network } = plan;
  // Without check-quorum, a deposed leader keeps answering for as long as it is cut off.
  const lasting = seed % 3 > 0 && { checkQuorum: false, leaseTicks: 0 };
  // Membership changes soon lead to more than three voters, so only every second seed has random ones.
  const operations = new Map(plan.operations).set('transfer', 2000).set('membership', 600);
  const faults = new Map(plan.faults).set('engineDamage', 5000);
  if (seed % 2 === 1) operations.delete('membership');
  return {
    ...plan,
    voters: seed % 7 === 0 ? 5 : 3,
    learners: seed % 4 === 1 ? 1 : 0,
    hasReaders: seed % 4 === 2,
    options: { ...options, ...lasting, ...(seed % 4 === 1 && { promoteLagMax: -1 }) },
    network: { ...network, delayMinMs: 2, delayMaxMs: 20, duplication: 0.05, longHold: 0.01 },
    thinkMaxMs: 400,
    faults,
    operations,
  };
}

/** Cuts off the leader and one other member. Members that are created later reach both sides. */
function isolateLeader(
  { members, network, timeline }: CoreSim,
  leader: ReplicaId,
  random: SimRandom,
): void {
  const ids = [...members.keys()];
  const companion = random.pick(ids);
  const inside = ids.filter((id) => id === leader || id === companion);
  const ms = random.between(500, 3000);
  for (const one of inside)
    for (const other of ids.filter((id) => !inside.includes(id))) {
      network.cut(one, other);
      network.cut(other, one);
      timeline.after(ms, () => {
        network.mend(one, other);
        network.mend(other, one);
      });
    }
}

/** Silences the leader and delays all messages to it, so that requests reach it after its successor's election. */
function delayLeader(
  { members, network, timeline }: CoreSim,
  leader: ReplicaId,
  random: SimRandom,
): void {
  const ms = random.between(1000, 3000);
  for (const other of members.keys()) {
    network.cut(leader, other);
    network.slow(other, leader, 300);
    timeline.after(ms, () => {
      network.mend(leader, other);
      network.slow(other, leader, 1);
    });
  }
}

/** Makes the leader replace another voter. Only the outgoing voters then show whether it still leads. */
function replaceVoter(sim: CoreSim, leader: SimMember, random: SimRandom): void {
  const added = sim.createReplica();
  leader.input((node) => {
    const { index: basedOn, membership } = node.membership;
    const remove = random
      .shuffled(membership.incoming.filter((id) => id !== leader.id))
      .slice(0, 1);
    node.proposeMembership({ basedOn, addVoters: [added], addLearners: [], remove });
  });
}

function runSeed(seed: number): CoreSim {
  const sim = new CoreSim(drawPlan(seed), { seed, traceLines: 0 });
  const random = new SimRandom(seed ^ 0x0087);
  const repeat = (everyMs: number, act: () => void): void => {
    sim.timeline.after(random.between(0.2, 1.8) * everyMs, () => {
      if (!sim.isStormy) return;
      act();
      repeat(everyMs, act);
    });
  };
  repeat(2500, () => {
    const leader = sim.leader();
    const depose = random.chance(0.7) ? isolateLeader : delayLeader;
    if (leader === undefined) return;
    depose(sim, leader.id, random);
    if (random.chance(0.5)) replaceVoter(sim, leader, random);
  });
  repeat(60, () => {
    for (const member of sim.members.values()) {
      if (member.isLeader) continue;
      const history = sim.historyOf(member.generation);
      const read = history.beginRead();
      member.read((index) => {
        if (index !== undefined) history.readEnds(read, index);
      });
    }
  });
  sim.run(stormMs);
  return sim;
}

describe('the fault simulation of reads on followers', () => {
  itWithAllCases(
    'R87: gives no stale read index, although requests confirm their own reads in every circumstance',
    function () {
      this.timeout(600_000);
      const seeds = chooseSize({ small: 48, full: 300 });
      const seen = new Coverage(shortReads);
      for (let seed = 1; seed <= seeds; seed++) {
        try {
          seen.add(runSeed(seed).checks.reads.shortReads.counts);
        } catch (cause) {
          throw new Error(`seed ${seed} failed`, { cause });
        }
      }
      expect(seen.missing, 'circumstances without a short read').to.deep.equal([]);
    },
  );
});
