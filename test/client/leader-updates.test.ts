import { expect } from 'chai';
import type { NodeInfo, TopologyReply } from '../../proto/messages.js';
import { Connections } from '../../src/client/connections.js';
import { notAppliedError } from '../../src/runtime/errors.js';
import { Routes } from '../../src/client/routing/routes.js';
import { slot, slotCount } from '../../src/slots/slot.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';
import { FakeNode, refusal, type BatchCall } from './support/fake-node.js';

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

describe('D796: a client, while an address leads to the wrong node', () => {
  it('sends nothing to another node at an advertised address, and uses its endpoint instead', () =>
    withNodes({}, async ({ client, node: given, store }) => {
      const stranger = await new FakeNode(store).start();
      try {
        stranger.nodeId = 3;
        const { version, shards, slots } = topology;
        Object.assign(given, { version, shards, slots, nodes: [node(2, stranger.endpoint)] });
        given.onWatch = (watcher) =>
          given.tell(watcher, { leaders: [{ shardId: 1, nodeId: 2, term: 1 }] });
        // The client turns to the advertised address once the topology has arrived.
        for (let n = 0; n < 10_000 && stranger.unary.length === 0; n++)
          await client.put({ key: bytes('a'), value: bytes('1') });
        expect(new Set(stranger.unary.map(({ method }) => method))).to.deep.equal(
          new Set(['Status']),
        );
        expect([stranger.streams, store.values.get('a')]).to.deep.equal([0, '1']);
      } finally {
        stranger.kill();
      }
    }));

  it('accepts any node at an endpoint, and reconnects if that redirects to itself', () => {
    const routes = new Routes(['a:1']);
    const misdirected: string[] = [];
    routes.onMisdirected = (endpoint) => misdirected.push(endpoint);
    routes.applyTopology(topology);
    expect(routes.findAdvertisedNode('a:1')).to.equal(undefined);
    expect(routes.findAdvertisedNode('b:1')).to.deep.equal({ clusterId: 'c', nodeId: 2 });
    for (const leaderAddress of ['b:1', 'a:1'])
      routes.onFailure(slot(1), 'a:1', notAppliedError('KV_NOT_LEADER', '', { leaderAddress }));
    expect(misdirected).to.deep.equal(['a:1']);
  });

  it('moves a busy pipeline to the new connection, after the batch in flight has had its reply', () =>
    withNodes({}, async ({ client, node: given }) => {
      const put = (key: string): Promise<unknown> =>
        client.put({ key: bytes(key), value: bytes('1') });
      await put('a');
      const held: BatchCall[] = [];
      given.onBatch = (call) => (held.length > 0 ? call.answer() : void held.push(call));
      const slow = put('b');
      await until('the batch arrives', () => held.length > 0);
      (Reflect.get(client, 'connections') as Connections).reconnect(given.endpoint);
      const later = put('c');
      await new Promise(setImmediate);
      held[0]?.answer();
      await Promise.all([slow, later]);
      expect([given.streams, given.store.applied]).to.deep.equal([2, ['put a', 'put b', 'put c']]);
    }));

  it('accepts any node at an address that `addressMap` replaces', () => {
    const connections = new Connections(undefined, { addressMap: { 'a:1': 'balancer:1' } });
    connections.findAdvertisedNode = () => ({ clusterId: 'c', nodeId: 1 });
    const expected = ['a:1', 'b:1'].map((each) => connections.findExpectedNode(each)?.nodeId);
    expect(expected).to.deep.equal([undefined, 1]);
  });
});
