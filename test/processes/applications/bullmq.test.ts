import { expect } from 'chai';
import { balanceLedger } from './job-ledger.js';
import { describeJobQueues } from './queue-faults.js';

describeJobQueues([
  {
    name: 'BullMQ',
    file: 'bullmq.cjs',
    key: 'bull:jobs:wait',
    hasUndeclaredKeys: true,
    onDisconnect: 'retries lost jobs',
  },
]);

describe('the ledger of a job queue', () => {
  it('reports lost and repeated jobs, and does not expect those that were refused', () => {
    const reports = ['acknowledged 1', 'acknowledged 2', 'failed 3 UNKNOWN', 'acknowledged 4'];
    expect(balanceLedger(reports, ['4', '1', '4'])).to.deep.equal({
      acknowledged: 3,
      failures: ['failed 3 UNKNOWN'],
      missing: ['2'],
      duplicates: 1,
    });
  });
});
