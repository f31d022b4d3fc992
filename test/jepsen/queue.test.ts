import { expect } from 'chai';
import { checkQueue } from '../../jepsen/checkers/queue.js';
import type { Operation, OperationStatus } from '../../src/testing/history/history.js';

type Pop = number | null | 'info';

function history(push: OperationStatus, pop: Pop, left: readonly number[]): Operation[] {
  const common = { client: 0, key: 'q', callNs: 0, returnNs: 1 };
  return [
    { ...common, op: 'append', value: 7, status: push },
    pop === 'info'
      ? { ...common, op: 'pop', status: 'info' }
      : { ...common, op: 'pop', status: 'ok', output: pop },
    { ...common, op: 'read', status: 'ok', output: left },
  ];
}

describe('the checker of queue push and pop histories', () => {
  it('accepts a pushed element that was popped, is still in the list, or has an unknown outcome', () => {
    for (const operations of [
      history('ok', 7, []),
      history('ok', null, [7]),
      history('ok', 'info', []),
      history('info', null, []),
    ])
      expect(checkQueue(operations).valid).to.equal(true);
  });

  it('reports a queue element that was lost, duplicated or never pushed', () => {
    const found = [history('ok', null, []), history('ok', 7, [7]), history('fail', 7, [])].map(
      (operations) => checkQueue(operations).details[0],
    );
    expect(found).to.deep.equal([
      'q: the job is lost',
      'q: the job occurs twice',
      'q: no client pushed this job',
    ]);
  });
});
