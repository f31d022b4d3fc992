import { expect } from 'chai';
import { evaluateCoverage } from '../../jepsen/coverage.js';
import type { FaultSpan, Operation } from '../../src/testing/history/history.js';

const second = 1e9;

/** The history has one operation every 100 ms, from 0 to 30 s. */
const operations = Array.from({ length: 300 }, (_, n): Operation => ({
  client: 1,
  op: 'read',
  key: 'k',
  callNs: n * 0.1 * second,
  returnNs: n * 0.1 * second + 1e6,
  status: 'ok',
}));

function span(nemesis: string, fromS: number, toS: number, hadEffect = true): FaultSpan {
  const times = { fromNs: (fromS + 0.05) * second, toNs: (toS + 0.05) * second };
  return { nemesis, what: nemesis, target: 'node 1', ...times, hadEffect };
}

describe('the fault coverage of a Jepsen-style test run', () => {
  it('is sufficient if each fault had an effect and operations continued', () => {
    const spans = [span('kill', 1, 3), span('pause', 2, 5), span('pause', 6, 7, false)];
    const { problems, nemeses } = evaluateCoverage({
      operations,
      spans,
      requested: ['kill', 'pause'],
      effectsWanted: {},
    });
    expect(problems).to.deep.equal([]);
    expect(nemeses.get('pause')).to.deep.equal({ faults: 2, effective: 1, okOperations: 40 });
  });

  it('is insufficient if a requested fault never happened or had no effect', () => {
    const spans = [span('pause', 2, 9, false)];
    const { problems } = evaluateCoverage({
      operations,
      spans,
      requested: ['kill', 'pause'],
      effectsWanted: {},
    });
    expect(problems).to.deep.equal([
      'kill never happened',
      'pause: 0 of 1 faults had an effect, at least 1 must',
    ]);
  });

  it('is insufficient if fewer faults of a kind had an effect than the required number', () => {
    const spans = [span('power', 1, 2), span('power', 3, 4), span('power', 5, 6, false)];
    const requested = ['power'];
    const { problems } = evaluateCoverage({
      operations,
      spans,
      requested,
      effectsWanted: { power: 3 },
    });
    expect(problems).to.deep.equal(['power: 2 of 3 faults had an effect, at least 3 must']);
    const enough = evaluateCoverage({ operations, spans, requested, effectsWanted: { power: 2 } });
    expect(enough.problems).to.deep.equal([]);
  });

  it('is insufficient if fewer than 100 operations succeeded, or fewer than 20 during faults', () => {
    const spans = [span('kill', 1, 3)];
    const few = operations.slice(0, 30);
    const { problems } = evaluateCoverage({
      operations: few,
      spans,
      requested: ['kill'],
      effectsWanted: {},
    });
    expect(problems).to.deep.equal([
      '30 operations succeeded, the minimum is 100',
      '19 operations succeeded during faults, the minimum is 20',
    ]);
  });
});
