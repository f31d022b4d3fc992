import { expect } from 'chai';
import type { Operation } from '../../src/testing/history/history.js';
import { counterModel, registerModel } from '../../src/testing/history/models.js';

const answered = { client: 1, key: 'k', callNs: 0, returnNs: 1, status: 'ok' } as const;

describe('the models of the linearizability checker', () => {
  it('read a missing counter as 0', () => {
    const read: Operation = { ...answered, op: 'read', output: undefined };
    expect([0, 1].map((sum) => counterModel([read]).step(sum, read))).to.deep.equal([0, undefined]);
  });

  it('reject a compare-and-swap whose result is not a boolean', () => {
    for (const output of [{ applied: false }, 0, null])
      expect(() =>
        registerModel([{ ...answered, op: 'cas', expected: 1, value: 2, output }]),
      ).to.throw('key k: a cas must return a boolean');
  });
});
