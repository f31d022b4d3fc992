import { expect } from 'chai';
import {
  describeRun,
  selectWorkloads,
  type RoundMeasurement,
  type Target,
} from '../../scripts/bench/compare/rounds.js';
import { formatRow } from '../../scripts/bench/compare/tables.js';
import { formatWorkRows } from '../../scripts/bench/compare/work-table.js';
import {
  formatCase,
  formatHead,
  sortWorstFirst,
  type CaseResult,
  type StoreResult,
} from '../../scripts/bench/width/width-table.js';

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

describe('the table of the width', () => {
  const buildStore = (name: string, ...rates: number[]): StoreResult => ({
    name,
    rounds: rates.map((perSecond) => ({ perSecond, cpuUs: 1e6 / perSecond })),
  });
  const buildCase = (name: string, ...rivals: StoreResult[]): CaseResult => ({
    name,
    own: buildStore('own', 100, 200, 400),
    rivals,
    commit: undefined,
  });

  it('shows the ratios of both builds from the same turns, and names a load that has failed', () => {
    const result = buildCase('queue', buildStore('Kvrocks', 200, 200, 200), buildStore('Redis'));
    const row = formatCase({ ...result, commit: buildStore('old', 50, 50, 100) });
    expect(
      row
        .split('|')
        .slice(1, -1)
        .map((cell) => cell.trim()),
    ).to.deep.equal([
      'queue',
      '200',
      'Kvrocks; Redis',
      '200; failed',
      '1.00 (0.50 to 2.00); failed',
      '5,000',
      '5,000; failed',
      '0.25 (0.25 to 0.50); failed',
      '4.00 (2.00 to 4.00)',
      '20,000',
    ]);
    expect(formatHead('old').split('\n')[0]?.split('|')).to.have.length(row.split('|').length);
  });

  it('puts the worst ratio first, and the cases without a ratio last', () => {
    const results = [
      buildCase('alone'),
      buildCase('fast', buildStore('etcd', 10, 10, 10)),
      buildCase('failed', buildStore('etcd')),
      buildCase('slow', buildStore('etcd', 900, 900, 900)),
    ];
    expect(sortWorstFirst(results).map(({ name }) => name)).to.deep.equal([
      'slow',
      'fast',
      'alone',
      'failed',
    ]);
  });
});
