import { expect } from 'chai';
import { withCluster } from './cluster.js';

describe('a small log entry', () => {
  it('does not retain the large buffer that it was sliced from', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      let keptBytes = 0;
      leader.ledger().onApply = async (commands) => {
        for (const { data } of commands) keptBytes += data.buffer.byteLength;
      };
      leader.group().propose(Buffer.alloc(8192, 'x').subarray(0, 100), () => undefined);
      await cluster.until('it is applied', () => keptBytes > 0);
      expect(keptBytes).to.equal(100);
    }));
});
