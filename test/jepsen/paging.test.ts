import { expect } from 'chai';
import { checkPaging, type PageRequest } from '../../jepsen/checkers/paging.js';
import type { Operation, OperationStatus } from '../../src/testing/history/history.js';

function append(jobs: readonly number[], status: OperationStatus, callNs: number): Operation {
  return { client: 0, op: 'append', key: 'q', value: jobs, status, callNs, returnNs: callNs + 1 };
}

/** The page is read from time 10 to 20, so jobs 5 to 7 are concurrent with it. */
const appends = [
  append([1, 2], 'ok', 0),
  append([3], 'info', 2),
  append([4], 'fail', 4),
  append([5], 'ok', 12),
  append([6, 7], 'ok', 14),
  append([8], 'ok', 22),
];

function findAnomaly(
  output: readonly number[],
  request: Partial<PageRequest> = {},
): string | undefined {
  const value = { after: 0, limit: 0, ...request };
  const page: Operation = {
    client: 1,
    op: 'scan',
    key: 'q',
    value,
    output,
    status: 'ok',
    callNs: 10,
    returnNs: 20,
  };
  return checkPaging([...appends, page]).details[0];
}

describe('the checker of paging consumers', () => {
  it('accepts a page that ends at its limit or among concurrent jobs, or lacks an unknown write', () => {
    expect(findAnomaly([1], { limit: 1 })).to.equal(undefined);
    expect(findAnomaly([], { after: 2 })).to.equal(undefined);
    expect(findAnomaly([1, 2, 5, 6])).to.equal(undefined);
    expect(findAnomaly([3, 5, 6, 7], { after: 2 })).to.equal(undefined);
  });

  it('reports a skipped job, even if it was written during the read', () => {
    expect(findAnomaly([1, 2, 6, 7])).to.equal('q: job 5 was skipped');
    expect(findAnomaly([7], { after: 5, limit: 1 })).to.equal('q: job 6 was skipped');
  });

  it('reports a page that is too short or too long', () => {
    expect(findAnomaly([1], { limit: 2 })).to.equal('q: the page ends before job 2');
    expect(findAnomaly([])).to.equal('q: the page ends before job 1');
    expect(findAnomaly([1, 2], { limit: 1 })).to.equal('q: the page exceeds its limit');
  });

  it('reports a job that is repeated, has failed, is written later, or is invented', () => {
    expect(findAnomaly([1, 2, 2])).to.equal('q: job 2 is out of order');
    expect(findAnomaly([2], { after: 2 })).to.equal('q: job 2 is out of order');
    for (const job of [4, 8, 9])
      expect(findAnomaly([job], { after: job - 1 })).to.equal(`q: job ${job} was not written`);
  });

  it('does not pass a queue that was never read', () => {
    expect(checkPaging(appends).valid).to.equal('unknown');
  });
});
