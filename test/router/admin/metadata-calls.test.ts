import { expect } from 'chai';
import { nodeId, replicaId } from '../../../raft/index.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import { emptyTopology } from '../../../src/meta/topology/topology.js';
import { MetadataCalls } from '../../../src/router/admin/metadata-calls.js';
import { ManualClock } from '../../support/manual-clock.js';

const metadata = [{ replica: replicaId(2), node: nodeId(2) }];

/** Sends a change to node 1, which has no metadata replica. Node 2 commits it as map version 7. */
function changeAtNodeOne() {
  const [clock, view] = [new ManualClock(), new ClusterView(nodeId(1))];
  view.update({ ...emptyTopology, version: 6, metadata });
  const calls = new MetadataCalls({
    metadata: {
      isLeader: false,
      leaderNode: nodeId(2),
      run: () => Promise.reject(new Error('not the leader')),
      readStandbyDetails: () => Promise.reject(new Error('not the leader')),
    },
    listAddresses: (node) => [`node-${node}:7400`],
    view,
    link: {
      changeCluster: () => Promise.resolve({ version: 7, changed: true, issued: '{}' }),
      getStandbyDetails: () => Promise.reject(new Error('not expected')),
    },
    clock,
  });
  const state = { answered: false };
  const reply = calls.submitJsonCommand(JSON.stringify({ kind: 'drain', node: 3 }), false);
  void reply.then(() => {
    state.answered = true;
  });
  const pass = async (ms: number): Promise<void> => {
    for (let passed = 0; passed < ms; passed += 10) {
      clock.jump(10);
      await new Promise((resolve) => setImmediate(resolve));
    }
  };
  return { view, state, reply, pass };
}

describe('a cluster topology change sent to a node that does not lead the metadata Raft group', () => {
  it('is acknowledged once that node has received the new topology', async () => {
    const { view, state, reply, pass } = changeAtNodeOne();
    await pass(100);
    expect(state.answered).to.equal(false);
    view.update({ ...emptyTopology, version: 7, metadata });
    await pass(100);
    expect(state.answered).to.equal(true);
    expect((await reply).version).to.equal(7);
  });

  it("is acknowledged before the caller's deadline even if that node never receives the new topology", async () => {
    const { state, pass } = changeAtNodeOne();
    await pass(1900);
    expect(state.answered).to.equal(true);
  });
});
