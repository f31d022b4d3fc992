import { expect } from 'chai';
import { describeSkippedData, findSkippedData } from '../../src/cli/redis/skipped-keys.js';

describe('the report of what a Redis import did not copy', () => {
  const info = (...lines: readonly string[]): string => `${lines.join('\r\n')}\r\n`;

  it('is empty if the source is an in-sync replica with one database', () => {
    const lines = ['number_of_functions:0', 'master_link_status:up', 'db3:keys=5,expires=0'];
    const left = findSkippedData([info(...lines)], [3]);
    expect(left).to.deep.equal({ databases: [], functions: 0, isStaleReplica: false });
  });

  it('lists the keys in other databases and the functions, and flags a source replica whose replication link was down', () => {
    const before = info('master_link_status:down', 'db0:keys=9', 'db12:keys=1');
    const after = info('master_link_status:up', 'number_of_functions:1', 'db12:keys=1000');
    const left = findSkippedData([before, after], [0]);
    expect(describeSkippedData(left)).to.deep.equal(['1,000 keys in database 12', '1 function']);
    expect(left.isStaleReplica).to.equal(true);
  });
});
