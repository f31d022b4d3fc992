import { expect } from 'chai';
import { checkFencedCounters, checkFences, checkLeases } from '../../jepsen/checkers/lock.js';
import type { Operation, Verdict } from '../../src/testing/history/history.js';

const during = (callMs: number, returnMs: number): Omit<Operation, 'op'> => ({
  client: 0,
  key: 'k',
  status: 'ok',
  callNs: callMs * 1e6,
  returnNs: returnMs * 1e6,
});

function expectAnomaly({ valid, details }: Verdict, text: string): void {
  expect(valid).to.equal(false);
  expect(details[0]).to.contain(text);
}

describe('the checker of fences', () => {
  const acquire = (fence: number, callMs: number, returnMs: number): Operation => ({
    ...during(callMs, returnMs),
    op: 'lock',
    output: fence,
  });

  it('accepts any order among concurrent owners, and equal fences of different locks', () => {
    const other = { ...acquire(9, 7, 8), key: 'other' };
    expect(checkFences([acquire(9, 1, 2), acquire(5, 0, 3), other]).valid).to.equal(true);
  });

  it('reports a repeated fence, and one that falls', () => {
    expectAnomaly(checkFences([acquire(5, 0, 3), acquire(5, 1, 4)]), 'the same fence');
    const falling = [acquire(9, 0, 1), acquire(5, 2, 3), acquire(7, 0, 4)];
    expectAnomaly(checkFences(falling), 'a lower fence');
  });

  it('does not pass a history without owners', () => {
    expect(checkFences([]).valid).to.equal('unknown');
  });
});

describe('the checker of fenced counters', () => {
  const write = (count: number, fence: number, result: boolean | 'info' = true): Operation => ({
    ...during(0, 1),
    op: 'cas',
    value: { count, fence },
    ...(result === 'info' ? { status: result } : { output: result }),
  });
  const read = (count: number, fence: number): Operation => ({
    ...during(0, 1),
    op: 'read',
    output: { count, fence },
  });
  const start = [write(1, 10), read(1, 10), write(2, 20), write(2, 15, false)];

  it('accepts a write with an unknown outcome, whether or not it was applied', () => {
    for (const last of [read(2, 20), read(3, 30)])
      expect(checkFencedCounters([...start, write(3, 30, 'info'), last]).valid).to.equal(true);
  });

  const anomalies: readonly (readonly [string, readonly Operation[]])[] = [
    ['two owners wrote the same count', [write(2, 17), read(2, 17)]],
    ['two owners wrote the same count', [write(2, 17, 'info'), read(2, 17)]],
    ['a former owner wrote after a later one', [write(3, 17), read(3, 17)]],
    ['no owner wrote this count', [write(3, 30, false), read(3, 30)]],
    ['the counter is not 2', [read(1, 10)]],
  ];
  for (const [n, [text, rest]] of anomalies.entries())
    it(`reports that ${text} (case ${n})`, () => {
      expectAnomaly(checkFencedCounters([...start, ...rest]), text);
    });

  it('does not pass without a final read, or if no former owner tried to write', () => {
    expect(checkFencedCounters(start).valid).to.equal('unknown');
    expect(checkFencedCounters([write(1, 10), read(1, 10)]).valid).to.equal('unknown');
  });
});

describe('the checker of leases', () => {
  const renew = (callMs: number, exists = true): Operation => ({
    ...during(callMs, callMs + 100),
    op: 'renew',
    value: 1000,
    output: exists,
  });
  const probe = (returnMs: number, exists: boolean): Operation => ({
    ...during(returnMs - 50, returnMs),
    op: 'probe',
    output: exists,
  });

  it('counts the TTL from when the last acknowledged renewal was sent', () => {
    const unknown: Operation = { ...during(900, 950), op: 'renew', value: 1000, status: 'info' };
    expect(checkLeases([renew(0), renew(500), unknown, probe(1500, false)]).valid).to.equal(true);
    expectAnomaly(checkLeases([renew(0), renew(500), probe(1499, false)]), '1.0 ms early');
    expectAnomaly(checkLeases([renew(0), renew(500, false)]), '400.0 ms early');
  });

  it('reports a lease that is renewed after its end, and one that never ends', () => {
    expectAnomaly(checkLeases([renew(0), probe(1100, false), renew(1200)]), 'early');
    expectAnomaly(checkLeases([renew(0), probe(90_000, true)]), 'not seen to end');
  });

  it('does not pass a history without leases', () => {
    expect(checkLeases([]).valid).to.equal('unknown');
  });
});
