import { expect } from 'chai';
import { Coverage } from '../coverage.js';
import { failureReport } from '../failure-report.js';
import { watchKind } from './watch-sim.js';

/**
 * With this seed, a watch starts while a pin of other keys migrates, for as long as the simulator
 * draws the same numbers for it.
 */
const migratingPinSeed = 20_270_125;
/** The first four seeds have one flavour each. The release suite runs more. */
const seeds = [1, 2, 3, 4, migratingPinSeed];

describe('the simulation of watches, ranges and leases', () => {
  it('W1, W2, W3, W4: watchers replay every change once and in order, or are told of the gap', async function () {
    this.timeout(600_000);
    const { seconds, covered } = watchKind;
    const coverage = new Coverage<string>(covered);
    for (const seed of seeds) {
      const result = await watchKind.run({ seed, seconds, traceLines: 0 });
      if (result.failure !== undefined)
        expect.fail((await failureReport(watchKind, result, seconds)).join('\n'));
      coverage.add(result.coverage);
    }
    const wanted = [
      'watch resumed',
      'watch reset',
      'history read from disk',
      'expiry seen',
      'range ok',
      'jobs paged',
      'lease expired',
      'lease resumed from a checkpoint',
      'lock acquired',
      'slot handed over',
    ];
    for (const what of wanted) expect(coverage.counts[what], what).to.be.greaterThan(0);
  });
});
