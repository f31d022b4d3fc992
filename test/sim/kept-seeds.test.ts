import { expect } from 'chai';
import { runCoreSim } from './group/core-sim.js';
import { keptSeeds } from './kept-seeds.js';
import { nodeKind } from './kinds.js';
import { runNodeSim } from './node/node-sim.js';

describe('a simulation seed that once found a bug', function () {
  this.timeout(600_000);

  for (const { seed, found } of keptSeeds('seeds.txt'))
    it(`passes in the group simulator, ${seed}: ${found}`, () => {
      expect(runCoreSim({ seed, seconds: 20, traceLines: 0 }).failure).to.equal(undefined);
    });

  for (const { seed, found } of keptSeeds('node-seeds.txt'))
    it(`passes in the node simulator, ${seed}: ${found}`, async () => {
      const { failure } = await runNodeSim({ seed, seconds: nodeKind.seconds, traceLines: 0 });
      expect(failure).to.equal(undefined);
    });
});
