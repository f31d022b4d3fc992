import { expect } from 'chai';
import { nodeId, replicaId } from '../../../raft/index.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import { emptyTopology } from '../../../src/meta/topology/topology.js';
import { LeaderCalls, type LeaderHandlers } from '../../../src/router/admin/leader-calls.js';
import { NodeLink } from '../../../src/router/forwarding/node-link.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ManualClock } from '../../support/manual-clock.js';

/** Returns node 1's calls for the metadata group, and the requests that it has forwarded. */
function createNodeOne(leader: number) {
  const [clock, view] = [new ManualClock(), new ClusterView(nodeId(1))];
  const metadata = [1, 2].map((id) => ({ replica: replicaId(id), node: nodeId(id) }));
  view.update({ ...emptyTopology, version: 1, metadata });
  const sent: { address: string; path: string; timeoutMs: number }[] = [];
  const link = new NodeLink(
    {
      forward: ({ address, path, call }, done) => {
        sent.push({ address, path, timeoutMs: call.deadlineMs - clock.monotonicMs() });
        done(undefined, new Uint8Array());
      },
    },
    clock,
  );
  const handlers: Partial<LeaderHandlers> = { takeHash: () => Promise.resolve({ index: 1 }) };
  const calls = new LeaderCalls({
    handlers: handlers as LeaderHandlers,
    findGroup: () => ({ isLeader: leader === 1, leaderNode: nodeId(leader) }),
    findAddress: (node) => `node-${node}`,
    view,
    link,
    clock,
  });
  return { calls, sent };
}

describe('an RPC that runs at the leader of a group', () => {
  it('is executed by its handler on the leader, and sent there by any other node', async () => {
    const [leader, follower] = [createNodeOne(1), createNodeOne(2)];
    expect((await leader.calls.call('takeHash', { groupId: 0 })).index).to.equal(1);
    expect(leader.sent).to.deep.equal([]);
    await follower.calls.call('takeHash', { groupId: 0 });
    expect(follower.sent).to.deep.equal([
      { address: 'node-2', path: rpc.takeHash.path, timeoutMs: 2000 },
    ]);
  });

  it('has the timeout of its row, unless the caller sets one', async () => {
    const { calls, sent } = createNodeOne(2);
    await calls.call('flushShard', { shardId: 0, slots: [] });
    await calls.call('flushShard', { shardId: 0, slots: [] }, { timeoutMs: 700 });
    expect(sent.map(({ timeoutMs }) => timeoutMs)).to.deep.equal([60_000, 700]);
  });

  it('D41: is not forwarded a second time', async () => {
    const { calls, sent } = createNodeOne(2);
    const refusal = await calls
      .call('takeHash', { groupId: 0 }, { forwarded: true })
      .catch((error: unknown) => error);
    expect(refusal).to.nested.include({ code: 'KV_NOT_LEADER', 'fields.leaderAddress': 'node-2' });
    expect(sent).to.deep.equal([]);
  });
});
