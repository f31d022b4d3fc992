import { expect } from 'chai';
import { listCpuCosts } from '../../scripts/soak/cpu-costs.js';

/** Returns the first and the last row of a run whose second half does this much in each second. */
function listEnds(operations: number, nodeCpuSeconds: number, clientCpuSeconds: number) {
  const early = { seconds: 1, operations: 1000, nodeCpuSeconds: 1.5, clientCpuSeconds: 0.5 };
  const late = { seconds: 1, operations, nodeCpuSeconds, clientCpuSeconds };
  const rows = listCpuCosts(Array.from({ length: 120 }, (_, n) => (n < 60 ? early : late)));
  return [rows[0]?.join(' '), rows.at(-1)?.join(' ')];
}

describe('the CPU time per operation of a soak run', () => {
  it('keeps its ratio if the machine slows down', () => {
    expect(listEnds(500, 1.5, 0.5)).to.deep.equal([
      '1 1000 1500 500 3.00',
      '12 500 3000 1000 3.00',
    ]);
  });

  it('changes its ratio if only the nodes slow down', () => {
    expect(listEnds(500, 1.75, 0.25)[1]).to.equal('12 500 3500 500 7.00');
  });
});
