import { expect } from 'chai';
import { cases, chooseSize, itAtFullSize } from '../../support/cases.js';
import { txnKind } from '../txn/txn-sim.js';
import { watchKind } from '../watch/watch-sim.js';
import { addBadBlocks } from './bad-blocks.js';
import { planOfBackups } from './backups.js';
import { runPlan, type NodeRunOptions } from './node-sim.js';

const seeds = cases(chooseSize({ small: 1, full: 2 }));

describe('bad blocks during faults and migrations', function () {
  this.timeout(600_000 * seeds);

  it('D756 D761: cost two of three nodes their state for a while, and no vote or write', async () => {
    const counts = { renewals: 0, halts: 0 };
    for (let seed = 1; seed <= 3 * seeds; seed++) {
      // Half of the runs have a log that is too short to replay, so that the replicas need snapshots.
      const plan = {
        ...planOfBackups(seed),
        isUpgraded: false,
        clients: 3,
        logKeptKib: seed % 2 === 0 ? 1024 : 4,
      };
      const options: NodeRunOptions = {
        seed,
        seconds: 8,
        traceLines: 0,
        newCompanion: (world, operator) => addBadBlocks(world, operator, counts, 2),
      };
      expect((await runPlan(plan, options)).failure, `seed ${seed}`).to.equal(undefined);
    }
    expect(counts.renewals).to.be.above(0);
    expect(counts.halts).to.be.above(0);
  });

  for (const kind of [watchKind, txnKind])
    itAtFullSize(`D634: keep every guarantee of the ${kind.name} simulation`, async () => {
      const counts = { renewals: 0, halts: 0 };
      for (let n = 0; n < seeds; n++) {
        const options: NodeRunOptions = {
          seed: n + 1,
          seconds: 5,
          traceLines: 0,
          newCompanion: (world, operator) => addBadBlocks(world, operator, counts, 1),
        };
        expect((await kind.run(options)).failure, `seed ${options.seed}`).to.equal(undefined);
      }
      expect(counts.renewals).to.be.above(0);
    });
});
