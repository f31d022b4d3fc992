import { expect } from 'chai';
import {
  defaultRoundLimits,
  type RoundLimits,
} from '../../../src/shard/transactions/round-limits.js';
import { chooseSize } from '../../support/cases.js';
import { Coverage } from '../coverage.js';
import { failureReport } from '../failure-report.js';
import { runNodeScript } from '../node/node-sim.js';
import { planOfKills } from '../node/step-kills.js';
import { roundSteps } from './round-faults.js';
import { RoundStepKills, stagedSteps, type Role } from './step-kills.js';
import { txnKind, withLuaStarted } from './txn-sim.js';
import { createTxnWorld, txnCovered } from './txn-world.js';

/**
 * With this seed, a backup meets a leader whose disk is nearly full, for as long as the simulator
 * draws the same numbers for it.
 */
const fullDiskSeed = 20_270_122;
/** With this seed, the cluster level rises among forwarded pipelines, migrations and pins. */
const upgradeSeed = 21;
/** The release suite runs more seeds. */
const seeds = [...chooseSize({ small: [1], full: [1, 2, 3] }), upgradeSeed, fullDiskSeed];

describe('the simulation of transactions over any keys', function () {
  this.timeout(600_000);

  it('T1, T2, T8: histories are strictly serializable, and no lock remains', async () => {
    const { seconds, covered } = txnKind;
    const coverage = new Coverage<string>(covered);
    for (const seed of seeds) {
      const result = await txnKind.run({ seed, seconds, traceLines: 0 });
      if (result.failure !== undefined)
        expect.fail((await failureReport(txnKind, result, seconds)).join('\n'));
      coverage.add(result.coverage);
    }
    for (const what of [
      'Txn ok',
      'MULTI ok',
      'script ok',
      'transfer ok',
      'forwarded one-phase commit applied',
      'receipt buffered',
      'slot handed over',
      'several pieces committed',
    ])
      expect(coverage.counts[what], what).to.be.greaterThan(0);
  });

  for (const [n, role] of (['coordinator', 'participant'] as const).entries()) {
    it(`T3, T4, T5, T7: a transfer counts once when its ${role} is killed after any step`, async () => {
      expect(await killAfterEachStep(n + 1, role)).to.eql(roundSteps);
    });

    it(`T13, T14: a staged round is all or nothing when its ${role} is killed between pieces`, async () => {
      const limits = { ...defaultRoundLimits, entryRecordsMax: 4, pieceRecordsMax: 1 };
      expect(await killAfterEachStep(n + 1, role, limits)).to.eql(stagedSteps);
    });
  }
});

/** Returns the steps after which a leader was killed. */
async function killAfterEachStep(
  seed: number,
  role: Role,
  roundLimits?: RoundLimits,
): Promise<readonly string[] | undefined> {
  let script: RoundStepKills | undefined;
  const plan = { ...planOfKills(seed), tags: ['a', 'b'], clients: 1, thinkMaxMs: 500, roundLimits };
  const { failure, lines } = await withLuaStarted(() =>
    runNodeScript(plan, (sim, operator) => {
      script = new RoundStepKills(createTxnWorld(sim, new Coverage(txnCovered)), operator, role);
      return script;
    }),
  );
  expect(failure, lines.join('\n')).to.equal(undefined);
  return script?.killed;
}
