import { expect } from 'chai';
import type { NodeInfo, TopologyReply } from '../../proto/messages.js';
import { Routes } from '../../src/client/routing/routes.js';
import { slot, slotCount } from '../../src/slots/slot.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';
import { refusal } from './support/fake-node.js';

const node = (nodeId: number, clientAddress: string): NodeInfo => ({
  nodeId,
  clientAddress,
  peerAddress: '',
  labels: [],
  weight: 100,
  state: 'up',
  stateSinceMs: 0,
});

/** One shard on two nodes. */
const topology: TopologyReply = {
  clusterId: 'c',
  version: 1,
  nodes: [node(1, 'a:1'), node(2, 'b:1')],
  shards: [{ shardId: 1, replicas: [1, 2], nodes: [1, 2], replication: 2 }],
  slots: [{ first: 0, last: slotCount - 1, shardId: 1, epoch: 1 }],
  pins: [],
  document: '',
  metadataNodes: [],
  operations: [],
  settings: [],
  migrations: [],
};

describe('leader updates in the client', () => {
  it('ignores a leader update from a lower term', () => {
    const routes = new Routes(['a:1', 'b:1']);
    routes.applyTopology(topology);
    routes.applyLeaders([{ shardId: 1, nodeId: 2, term: 5 }]);
    expect(routes.pickLeaderEndpoint(slot(1))).to.equal('b:1');
    routes.applyLeaders([{ shardId: 1, nodeId: 1, term: 3 }]);
    expect(routes.pickLeaderEndpoint(slot(1)), 'older news').to.equal('b:1');
    routes.applyLeaders([{ shardId: 1, nodeId: 1, term: 6 }]);
    expect(routes.pickLeaderEndpoint(slot(1)), 'newer news').to.equal('a:1');
  });
});

describe('a client that receives a topology from the wrong cluster', () => {
  it("ignores another cluster's topology, even with the same name and a newer version", () => {
    const routes = new Routes(['a:1', 'b:1']);
    routes.applyTopology({ ...topology, identity: 'c/1' });
    const others = [
      { ...topology, clusterId: 'd' },
      { ...topology, identity: 'c/2' },
    ];
    for (const other of others) routes.applyTopology({ ...other, version: 9 });
    expect([routes.mapVersion, routes.clusterIdentity]).to.deep.equal([1, 'c/1']);
    // Simulates a node of this cluster that has not been upgraded yet.
    routes.applyTopology({ ...topology, version: 2 });
    expect([routes.mapVersion, routes.clusterIdentity]).to.deep.equal([2, 'c/1']);
  });
});

describe('a client whose node reports another cluster', () => {
  it('tries the other nodes, and fails immediately if all of them belong to another cluster', () =>
    withNodes({ nodes: 2, timeoutMs: 20_000, batching: false }, async ({ client, nodes }) => {
      const [first, second] = nodes;
      if (first === undefined || second === undefined) throw new Error('two nodes');
      const key = bytes('k');
      first.onUnary = () => refusal('KV_WRONG_CLUSTER');
      expect((await client.get({ key })).found).to.equal(false);
      second.onUnary = first.onUnary;
      const { code, fields } = await errorOf(client.get({ key }));
      expect(code).to.equal('KV_WRONG_CLUSTER');
      expect(fields.attemptCount).to.be.within(2, 4);
    }));
});
