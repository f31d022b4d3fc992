import { expect } from 'chai';
import {
  describeRun,
  selectWorkloads,
  type RoundMeasurement,
  type Target,
} from '../../scripts/bench/compare/rounds.js';
import { formatRow } from '../../scripts/bench/compare/tables.js';
import { formatWorkRows } from '../../scripts/bench/compare/work-table.js';

describe('the selection of benchmark cases', () => {
  const all = ['put 64 x 1', 'put 64 x 16', 'get 64 x 1'].map((name) => ({ name }));
  const selectNames = (only: string): string[] =>
    selectWorkloads(all, only).map(({ name }) => name);

  it('selects one case by its whole name, and several by a part', () => {
    expect(selectNames('put 64 x 1')).to.deep.equal(['put 64 x 1']);
    expect(selectNames('put')).to.deep.equal(['put 64 x 1', 'put 64 x 16']);
    expect(selectNames('get, x 16')).to.deep.equal(['put 64 x 16', 'get 64 x 1']);
  });

  it('rejects a term that matches nothing, and lists the cases', () => {
    expect(() => selectNames('put,scan')).to.throw(/'scan': put 64 x 1, put 64 x 16/);
  });
});

describe('the output of a comparison', () => {
  function buildRound(perSecond: number, p99Us = 1000): RoundMeasurement {
    const fixed = { failures: 0, seconds: 1, p50Us: 500, cpuUs: 10, loopDelayMs: NaN };
    return { ...fixed, operations: perSecond, perSecond, p99Us };
  }

  it('judges the median of the ratios within each round', () => {
    const target: Target = { figure: 'rate', required: 1.1, goal: 1.5 };
    const base = [100, 200, 400].map((rate) => buildRound(rate));
    const measured = [300, 100, 480].map((rate) => buildRound(rate));
    expect(formatRow({ name: 'put', target, base, measured }).slice(1, 5)).to.deep.equal([
      '200, 300',
      '1.20 (0.50 to 3.00)',
      '1.1 met',
      '1.5 MISSED',
    ]);
  });

  it('treats the target of a latency as an upper bound', () => {
    const target: Target = { figure: 'p99', required: 1.5, goal: 1 };
    const [base, measured] = [[buildRound(100, 1000)], [buildRound(900, 1200)]];
    expect(formatRow({ name: 'put', target, base, measured }).slice(2, 5)).to.deep.equal([
      'p99: 1.20 (1.20 to 1.20)',
      'at most 1.5 met',
      'at most 1 MISSED',
    ]);
  });

  it('compares the work of a case with its baseline, and with a build that lacks a counter', () => {
    const build = (loopCpuUs: number, records: number): RoundMeasurement[] => [
      { ...buildRound(1), work: { loopCpuUs, counts: { records } } },
    ];
    const result = {
      name: 'SET',
      target: undefined,
      measured: build(60, 9),
      baseline: build(50, 3),
    };
    expect(formatWorkRows({ ...result, base: build(120, NaN) }, 'old')).to.deep.equal([
      ['SET', '60', '', '9.00'],
      ['  its baseline', '50', '1.20', '3.00'],
      ['  in old', '120', '0.50', '-'],
    ]);
    expect(formatWorkRows({ ...result, base: [buildRound(1)] }, 'Redis')).to.have.length(2);
  });

  it('marks a run with fewer keys, fewer rounds or a shorter warm-up', () => {
    const full = { turns: 3, seconds: 5, keys: 1_000_000, scale: 1, only: undefined };
    expect(describeRun(full)).not.to.contain('SHORTENED');
    for (const change of [{ keys: 1000 }, { turns: 2 }, { keys: 4_000_000, scale: 0.5 }])
      expect(describeRun({ ...full, ...change })).to.contain('SHORTENED');
  });
});
