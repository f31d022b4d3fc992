import { expect } from 'chai';
import { checkHistory } from '../../jepsen/check-history.js';
import { summarizeRecords } from '../../jepsen/workloads/txn-large.js';
import type { OperationStatus, Verdict } from '../../src/testing/history/history.js';

/** Checks a history that writes 1, then 2, and then reads a hash and a string. */
function check(
  [first, second]: readonly [OperationStatus, OperationStatus],
  replies: readonly unknown[],
): readonly Verdict[] {
  const common = { client: 0, key: 'large-0' };
  const output = summarizeRecords(replies);
  return checkHistory('txn-large', [
    { ...common, op: 'write', value: 1, status: first, callNs: 0, returnNs: 1 },
    { ...common, op: 'write', value: 2, status: second, callNs: 2, returnNs: 3 },
    { ...common, op: 'read', output, status: 'ok', callNs: 4, returnNs: 5 },
  ]);
}

const listProblems = (verdicts: readonly Verdict[]): readonly Verdict['valid'][] =>
  verdicts.map(({ valid }) => valid).filter((valid) => valid !== true);

describe('the checkers of large commits', () => {
  it('accept all or nothing of a commit with an unknown outcome, and count the commits', () => {
    for (const value of ['1', '2']) {
      const verdicts = check(['ok', 'info'], [[value, value], value]);
      expect(listProblems(verdicts)).to.eql([]);
      expect(verdicts.flatMap(({ details }) => details)).to.eql([
        '1 committed, 0 failed, 1 unknown',
      ]);
    }
  });

  it('report a read with an old or a missing record', () => {
    for (const odd of ['1', null]) {
      const verdicts = check(['ok', 'info'], [['2', odd], '2']);
      expect(verdicts.find(({ valid }) => valid === false)?.details).to.include(
        `large-0 has a part of a commit: client 0 read: [2,${odd}]`,
      );
    }
  });

  it('report a lost commit, and a refused commit that took effect', () => {
    expect(listProblems(check(['ok', 'ok'], [['1', '1'], '1']))).to.eql([false]);
    expect(listProblems(check(['ok', 'fail'], [['2', '2'], '2']))).to.eql([false]);
  });

  it('do not pass a run in which no large commit succeeds', () => {
    expect(listProblems(check(['fail', 'fail'], [[null, null], null]))).to.eql(['unknown']);
  });
});
