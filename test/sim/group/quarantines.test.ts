import { expect } from 'chai';
import { cases, chooseSize } from '../../support/cases.js';
import { SimRandom } from '../random.js';
import { CoreSim } from './core-sim.js';
import { drawSwarm, type SwarmPlan } from './swarm.js';

const stormMs = 10_000;
const rebuildsMsMax = 60_000;

/** Draws a plan in which no member is lost for good, because a lost voter rightly blocks every rebuild. */
function drawPlan(seed: number): SwarmPlan {
  const plan = drawSwarm(seed);
  const faults = new Map(plan.faults);
  for (const fault of ['replace', 'lostMajority', 'engineDamage'] as const) faults.delete(fault);
  const operations = new Map(plan.operations);
  operations.delete('membership');
  // A third of the seeds has a permanent learner, like that of a read replica.
  const learner = seed % 3 === 0 && {
    learners: 1,
    options: { ...plan.options, promoteLagMax: -1 },
  };
  return { ...plan, ...learner, voters: Math.max(3, plan.voters), faults, operations };
}

/** Quarantines random members of a minority, and returns how many rebuilds it has requested. */
function runSeed(seed: number): number {
  const sim = new CoreSim(drawPlan(seed), { seed, traceLines: 0 });
  const random = new SimRandom(seed ^ 0xd641);
  let rebuilds = 0;
  const changeOneMember = (): void => {
    const member = random.pick([...sim.members.values()]);
    if (!sim.isStormy || member === undefined) return;
    sim.timeline.after(random.between(20, 800), changeOneMember);
    if (member.quarantine === undefined && !sim.isExpendable(member.id)) return;
    const mode = random.pick(['held', 'rebuild', 'rebuild', undefined] as const);
    if (mode === 'rebuild') rebuilds++;
    member.setQuarantine(mode);
  };
  sim.timeline.after(500, changeOneMember);
  sim.run(stormMs);
  const listWaiting = (): number[] =>
    [...sim.members.values()]
      .filter(({ quarantine }) => quarantine === 'rebuild')
      .map(({ id }) => id);
  sim.timeline.run(sim.timeline.now + rebuildsMsMax, () => listWaiting().length === 0);
  expect(listWaiting(), 'members that were never rebuilt').to.deep.equal([]);
  return rebuilds;
}

describe('the fault simulation of a Raft group with quarantined members', () => {
  it('D641: keeps every invariant, serves again, and finishes every rebuild', function () {
    this.timeout(600_000);
    const seeds = cases(chooseSize({ small: 20, full: 60 }));
    let rebuilds = 0;
    for (let seed = 1; seed <= seeds; seed++) {
      try {
        rebuilds += runSeed(seed);
      } catch (cause) {
        throw new Error(`seed ${seed} failed`, { cause });
      }
    }
    expect(rebuilds).to.be.above(seeds);
  });
});
