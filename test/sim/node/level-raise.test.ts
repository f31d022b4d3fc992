import { expect } from 'chai';
import { needsLevelRaise } from '../../../src/config/level.js';
import { chooseSize } from '../../support/cases.js';
import { Coverage } from '../coverage.js';
import type { NodeOperator } from './node-operator.js';
import { runPlan, type Script } from './node-sim.js';
import { drawNodePlan } from './plan.js';

const seeds = chooseSize({ small: 2, full: 5 });
const seconds = 6;

/** Fails the run if a node leads a shard while it knows a level below the serving one. */
function forbidEarlyLeaders(operator: NodeOperator, counts: { followers: number }): Script {
  return {
    play: () => operator.pause(seconds * 1000),
    afterEventAt: ({ id, port }) => {
      if (port === undefined || !needsLevelRaise(port.components.view.topology)) return;
      for (const { group } of port.components.shards.all()) {
        expect(group.isLeader, `node ${id} leads shard ${group.id}`).to.equal(false);
        counts.followers++;
      }
    },
  };
}

describe('a simulated cluster below the serving level', () => {
  it('D924: leads no shard until it has raised itself during faults, and then keeps every guarantee', async function () {
    this.timeout(600_000);
    const coverage = new Coverage(['level raised', 'restart', 'write ok'] as const);
    const counts = { followers: 0 };
    for (let seed = 1; seed <= seeds; seed++) {
      const plan = { ...drawNodePlan(seed), isRaised: true };
      const result = await runPlan(plan, { seed, seconds, traceLines: 0 }, (_, operator) =>
        forbidEarlyLeaders(operator, counts),
      );
      expect(result.failure, `seed ${seed}`).to.equal(undefined);
      coverage.add(result.coverage);
    }
    expect(counts.followers).to.be.above(0);
    expect(coverage.missing).to.eql([]);
  });
});
