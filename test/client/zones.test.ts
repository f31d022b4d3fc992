import { expect } from 'chai';
import type { NodeInfo, TopologyReply } from '../../proto/messages.js';
import { connect, QuorateClient } from '../../src/client/index.js';
import { failurePauseMs } from '../../src/client/routing/nearby-nodes.js';
import { Routes } from '../../src/client/routing/routes.js';
import { notAppliedError } from '../../src/runtime/errors.js';
import { slot, slotCount } from '../../src/slots/slot.js';

/** Nodes 1 and 2 are the voters of the only shard, node 3 has no replica, and nodes 4 and 5 are read replicas. */
function buildTopology(version: number, downNode = 0): TopologyReply {
  const nodes = ['a', 'b', 'c', 'far', 'far'].map((zone, n): NodeInfo => ({
    nodeId: n + 1,
    clientAddress: `n${n + 1}`,
    peerAddress: '',
    labels: [`zone=${zone}`],
    weight: 100,
    state: n + 1 === downNode ? 'down' : 'up',
    stateSinceMs: 0,
    role: zone === 'far' ? 'reader' : '',
  }));
  return {
    clusterId: 'c',
    version,
    nodes,
    shards: [{ shardId: 1, replicas: [1, 2], nodes: [1, 2], replication: 2, readerNodes: [4, 5] }],
    slots: [{ first: 0, last: slotCount - 1, shardId: 1, epoch: 1 }],
    pins: [],
    document: '',
    metadataNodes: [],
    operations: [],
    settings: [],
    migrations: [],
  };
}

const listPicks = (pick: () => string): string =>
  [...new Set(Array.from({ length: 10 }, pick))].sort().join();
const listReadNodes = (routes: Routes): string =>
  listPicks(() => routes.pickReplicaEndpoint(slot(1)));

describe("the client's choice of nodes", () => {
  let nowMs = 0;

  function createRoutes(zone?: string): Routes {
    const routes = new Routes(['n1'], () => nowMs, zone);
    routes.applyTopology(buildTopology(1));
    return routes;
  }

  it('D678: leaves out read replicas unless they are in its zone', () => {
    const routes = createRoutes();
    expect(listReadNodes(routes)).to.equal('n1,n2');
    expect(listPicks(() => routes.pickReplicaEndpoint())).to.equal('n1,n2,n3');
  });

  it('prefers the replicas of its zone, if it has any, but not for writes', () => {
    const picks = ['far', 'b', 'c', 'unknown'].map((zone) => listReadNodes(createRoutes(zone)));
    expect(picks).to.eql(['n4,n5', 'n2', 'n1,n2', 'n1,n2']);
    expect(createRoutes('far').pickLeaderEndpoint(slot(1))).to.equal('n1');
  });

  it('falls back to other zones while its nodes fail or are down', () => {
    const routes = createRoutes('far');
    routes.onFailure(slot(1), 'n4', notAppliedError('KV_DEADLINE', 'too slow'));
    expect(listReadNodes(routes)).to.equal('n5');
    routes.applyTopology(buildTopology(2, 5));
    expect(listReadNodes(routes)).to.equal('n1,n2');
    nowMs += failurePauseMs;
    expect(listReadNodes(routes)).to.equal('n4');
  });

  it('rejects a zone that no node can have', () => {
    expect(() => connect({ zone: 'zone=a' })).to.throw(/zone.*no = or comma/);
    expect(() => new QuorateClient({ endpoints: ['127.0.0.1:1'], zone: '' })).to.throw(
      RangeError,
      /zone must be/,
    );
  });
});
