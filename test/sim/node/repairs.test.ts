import { expect } from 'chai';
import { nodeKind } from '../kinds.js';
import { txnKind } from '../txn/txn-sim.js';
import { watchKind } from '../watch/watch-sim.js';
import type { NodeRunOptions } from './node-sim.js';
import { Repairs } from './repairs.js';

/** Set REPAIR_SEEDS for a longer run. */
const seeds = Number(process.env['REPAIR_SEEDS'] ?? 2);

describe('quarantines and rebuilds during faults and migrations', () => {
  for (const kind of [nodeKind, watchKind, txnKind])
    it(`D640: keep every guarantee of the ${kind.name} simulation`, async function () {
      this.timeout(600_000);
      // The other kinds compare the events of all replicas, which a falsified value would change.
      const damagesReplicas = kind === nodeKind;
      const counts = { rebuilds: 0, falsifiedValues: 0 };
      for (let seed = 1; seed <= seeds * (damagesReplicas ? 3 : 1); seed++) {
        const options: NodeRunOptions = {
          seed,
          seconds: 4,
          traceLines: 0,
          newCompanion: (world, operator) => new Repairs(world, operator, counts, damagesReplicas),
        };
        expect((await kind.run(options)).failure, `seed ${seed}`).to.equal(undefined);
      }
      expect(counts.rebuilds).to.be.above(0);
      expect(counts.falsifiedValues > 0).to.equal(damagesReplicas);
    });
});
