import { expect } from 'chai';
import fc from 'fast-check';
import type { Operation, OperationStatus } from '../../src/testing/history/history.js';
import {
  checkStrictSerializable,
  type TxnStep,
} from '../../src/testing/history/strict-serializability.js';
import { itWithAllCases } from '../support/cases.js';

const append = (key: string, element: number): TxnStep => ['append', key, element];
const read = (key: string, ...list: readonly number[]): TxnStep => ['read', key, list];

/** Builds a transaction. By default, it overlaps all others. */
function txn(
  steps: readonly TxnStep[],
  [callNs, returnNs]: readonly [number, number] = [0, 1000],
  status: OperationStatus = 'ok',
): Operation {
  const value = steps.map((step) => (step[0] === 'read' ? ['read', step[1]] : step));
  const output = status === 'ok' ? { output: steps } : {};
  return { client: 1, op: 'txn', key: '', value, ...output, callNs, returnNs, status };
}

const cycle = /no serial order/;
const anomalies: Readonly<Record<string, readonly [RegExp, ...Operation[]]>> = {
  'a dirty write (G0)': [
    cycle,
    txn([append('x', 1), append('y', 1)]),
    txn([append('x', 2), append('y', 2)]),
    txn([read('x', 1, 2)]),
    txn([read('y', 2, 1)]),
  ],
  'an aborted read (G1a)': [
    /failed, but/,
    txn([append('x', 1)], [0, 1], 'fail'),
    txn([read('x', 1)]),
  ],
  'an intermediate read (G1b)': [cycle, txn([append('x', 1), append('x', 2)]), txn([read('x', 1)])],
  'a circular information flow (G1c)': [
    cycle,
    txn([append('x', 1), read('y', 1)]),
    txn([append('y', 1), read('x', 1)]),
  ],
  'a fractured read (G-single)': [
    cycle,
    txn([append('x', 1), append('y', 1)]),
    txn([read('x', 1), read('y')]),
  ],
  'half of a transaction with an unknown outcome': [
    cycle,
    txn([append('x', 1), append('y', 1)], [0, 1], 'info'),
    txn([read('x', 1)], [2, 3]),
    txn([read('y')], [4, 5]),
  ],
  'write skew (G2)': [cycle, txn([read('x'), append('y', 1)]), txn([read('y'), append('x', 1)])],
  'a lost update': [cycle, txn([read('x'), append('x', 1)]), txn([read('x'), append('x', 2)])],
  'a long fork': [
    cycle,
    txn([append('x', 1)]),
    txn([append('y', 1)]),
    txn([read('x', 1), read('y')]),
    txn([read('x'), read('y', 1)]),
  ],
  'a stale read': [/returned before/, txn([append('x', 1)], [0, 1]), txn([read('x')], [2, 3])],
  'a causal reverse': [
    /returned before/,
    txn([append('x', 1)], [1, 2]),
    txn([append('y', 1)], [3, 4]),
    txn([read('x'), read('y', 1)]),
  ],
  'a read from the future': [
    cycle,
    txn([read('x', 1)], [0, 1]),
    txn([append('x', 1)], [2, 3], 'info'),
  ],
  'a non-repeatable read': [cycle, txn([append('x', 1)]), txn([read('x'), read('x', 1)])],
  'diverging lists': [
    /no prefix/,
    txn([append('x', 1)]),
    txn([append('x', 2)]),
    txn([read('x', 1)]),
    txn([read('x', 2)]),
  ],
  'a retry that counted twice': [/twice/, txn([append('x', 1)]), txn([read('x', 1, 1)])],
  'swapped appends': [
    /out of order/,
    txn([append('x', 1), append('x', 2)]),
    txn([read('x', 2, 1)]),
  ],
  'an invented element': [/no transaction/, txn([read('x', 7)])],
  'a missed own append': [/own appends/, txn([append('x', 1), read('x')])],
  'a read of a later own append': [/own later/, txn([read('x', 1), append('x', 1)])],
};

const plans = fc.array(
  fc.record({
    steps: fc.array(fc.tuple(fc.boolean(), fc.constantFrom('x', 'y', 'z')), {
      minLength: 1,
      maxLength: 4,
    }),
    before: fc.nat(3),
    after: fc.nat(3),
    outcome: fc.constantFrom('ok', 'ok', 'ok', 'fail', 'lost', 'unanswered'),
  }),
  { maxLength: 40 },
);

describe('the checker of strict serializability', () => {
  for (const [name, [message, ...history]] of Object.entries(anomalies))
    it(`flags ${name}`, () => {
      const { valid, details } = checkStrictSerializable(history);
      expect(valid).to.equal(false);
      expect(details.join('\n')).to.match(message);
    });

  it('accepts every serial execution, also with failures and unknown outcomes', () => {
    fc.assert(
      fc.property(plans, (plan) => {
        let lists = new Map<string, readonly number[]>();
        let element = 0;
        const history = plan.map(({ steps, before, after, outcome }, ns) => {
          const changed = new Map(lists);
          const done = steps.map(([isRead, key]) => {
            if (isRead) return read(key, ...(changed.get(key) ?? []));
            changed.set(key, [...(changed.get(key) ?? []), ++element]);
            return append(key, element);
          });
          if (outcome === 'ok' || outcome === 'unanswered') lists = changed;
          const status = outcome === 'ok' || outcome === 'fail' ? outcome : 'info';
          // A transaction with an unknown outcome may take effect after its client has given up.
          return txn(done, [ns - before, status === 'info' ? ns - before : ns + after], status);
        });
        expect(checkStrictSerializable(history.toReversed()).details).to.deep.equal([]);
      }),
    );
  });

  itWithAllCases(
    'finds one stale read after 20,000 transactions, and names only the two involved',
    () => {
      const history = Array.from({ length: 20_000 }, (_, n) =>
        txn([append(`k${n}`, 1)], [2 * n, 2 * n + 1]),
      );
      const { details } = checkStrictSerializable([
        ...history,
        txn([read('k0')], [50_000, 50_001]),
      ]);
      expect(details.filter((line) => line.includes('client'))).to.have.length(2);
    },
  );
});
