import { expect } from 'chai';
import { withCluster } from './cluster.js';

describe('a small Raft log entry that was sliced from a large buffer', () => {
  it('does not keep that buffer in memory', () =>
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
