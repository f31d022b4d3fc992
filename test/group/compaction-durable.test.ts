import { expect } from 'chai';
import { withCluster } from './cluster.js';

describe('Raft log compaction', () => {
  it('D13, D14: discards only entries whose effects are synced, even between two engine syncs', () =>
    // As in production, the retained log is longer than the interval between two engine syncs.
    withCluster({ limits: { durableMarkBytes: 4096, logKeptBytes: 8192 } }, async (cluster) => {
      for (let round = 0; round < 4; round++) {
        // Write one at a time, so that the engine syncs about every tenth write.
        for (let n = 0; n < 33; n++) await cluster.write(`${round} ${n}`.padEnd(400, '.'));
        await cluster.converge();
        // All nodes lose their unsynced data, so none can repair another with a snapshot.
        for (const node of cluster.nodes) node.cutPower(() => 0);
        for (const node of cluster.nodes) {
          await node.start();
          expect(node.group().status().restoring, `round ${round}, node ${node.id}`).to.equal(
            false,
          );
        }
      }
      await cluster.converge();
      expect(cluster.node(1).ledger().length).to.equal(4 * 33);
    }));
});
