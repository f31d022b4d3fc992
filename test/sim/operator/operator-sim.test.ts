import { expect } from 'chai';
import { cases } from '../../support/cases.js';
import { Coverage } from '../coverage.js';
import { failureReport } from '../failure-report.js';
import { operatorKind } from './operator-sim.js';

const seeds = cases(16);
const { seconds, covered } = operatorKind;

describe('the simulation of a hasty operator', function () {
  this.timeout(600_000);

  it(`D830, D831: loses no write and no group, and each operation ends or names its obstacle: ${seeds} seeds`, async () => {
    const coverage = new Coverage(covered);
    for (let seed = 1; seed <= seeds; seed++) {
      const result = await operatorKind.run({ seed, seconds, traceLines: 0 });
      if (result.failure !== undefined)
        expect.fail((await failureReport(operatorKind, result, seconds)).join('\n'));
      coverage.add(result.coverage);
    }
    expect(coverage.missing).to.deep.equal([]);
  });

  it('takes the same course when a seed is repeated with a trace', async () => {
    const first = await operatorKind.run({ seed: 1, seconds, traceLines: 0 });
    const second = await operatorKind.run({ seed: 1, seconds, traceLines: 1 });
    expect(second.hash).to.equal(first.hash);
  });
});
