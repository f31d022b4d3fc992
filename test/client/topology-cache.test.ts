import { expect } from 'chai';
import { assignClock } from '../../src/client/clock.js';
import { QuorateClient } from '../../src/client/index.js';
import { Routes } from '../../src/client/routing/routes.js';
import { KvError } from '../../src/runtime/errors.js';
import { slot, slotCount } from '../../src/slots/slot.js';
import { ClientClock } from './support/client-clock.js';
import { FakeNode, FakeStore, refusal } from './support/fake-node.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';

/**
 * Gives the nodes a topology with one shard on all of them, led by the first by default. The node
 * at index n has id n + 1.
 */
function describeCluster(
  nodes: readonly FakeNode[],
  version: number,
  removed: number[] = [],
): void {
  const infos = nodes.map(({ endpoint }, n) => ({
    nodeId: n + 1,
    peerAddress: '',
    clientAddress: endpoint,
    labels: [],
    weight: 100,
    state: removed.includes(n + 1) ? 'removed' : 'up',
    stateSinceMs: 0,
  }));
  const ids = infos.map(({ nodeId }) => nodeId).filter((id) => !removed.includes(id));
  const shards = [{ shardId: 1, replicas: ids, nodes: ids, replication: 3 }];
  const slots = [{ first: 0, last: slotCount - 1, shardId: 1, epoch: 1 }];
  for (const node of nodes) Object.assign(node, { version, nodes: infos, shards, slots });
}

/** Runs with a client that knows only the first node. */
async function withSeed(
  count: number,
  run: (
    client: QuorateClient,
    nodes: FakeNode[],
    seed: FakeNode,
    clock: ClientClock,
  ) => Promise<void>,
): Promise<void> {
  const store = new FakeStore();
  const nodes: FakeNode[] = [];
  for (let n = 0; n < count; n++) nodes.push(await new FakeNode(store).start());
  const [seed] = nodes;
  if (seed === undefined) throw new RangeError('at least one node');
  const clock = new ClientClock();
  const client = new QuorateClient(assignClock({ endpoints: [seed.endpoint] }, clock));
  try {
    await run(client, nodes, seed, clock);
  } finally {
    client.close();
    for (const node of nodes) node.kill();
  }
}

const get = async (client: QuorateClient): Promise<void> => {
  await client.get({ key: bytes('a') });
};

/** Waits until requests reach this node. */
async function arriveAt(client: QuorateClient, node: FakeNode): Promise<void> {
  const before = node.batches.length;
  const deadline = Date.now() + 10_000;
  while (node.batches.length === before) {
    if (Date.now() > deadline) throw new Error(`waited 10 s for a request at ${node.endpoint}`);
    await get(client);
  }
}

const nodeAt = (nodes: readonly FakeNode[], n: number): FakeNode => {
  const node = nodes[n];
  if (node === undefined) throw new RangeError(`no node ${n}`);
  return node;
};

describe("the client's topology cache", () => {
  it('watches the topology from first use until the client closes', () =>
    withSeed(1, async (client, _nodes, seed) => {
      expect(seed.watches).to.have.length(0);
      await get(client);
      await until('a watch', () => seed.watchers.size === 1);
      for (let n = 0; n < 20; n++) await get(client);
      expect(seed.watches).to.have.length(1);
      client.close();
      await until('its end', () => seed.watchers.size === 0);
    }));

  it('routes requests to the leaders, also after a topology change', () =>
    withSeed(3, async (client, nodes, seed) => {
      describeCluster(nodes, 3);
      const leader = (nodeId: number, term: number): object => ({
        leaders: [{ shardId: 1, nodeId, term }],
      });
      seed.onWatch = (watcher) => {
        seed.tell(watcher, leader(3, 5));
      };
      await arriveAt(client, nodeAt(nodes, 2));
      seed.tell(undefined, leader(2, 4));
      seed.tell(undefined, leader(2, 6));
      await arriveAt(client, nodeAt(nodes, 1));
      const headers = nodeAt(nodes, 1).batches.map(({ header }) => header?.mapVersion);
      expect(headers).to.include(3);
    }));

  it('falls back to other nodes of the topology when the configured endpoints are down', () =>
    withSeed(3, async (client, nodes, seed, clock) => {
      describeCluster(nodes, 3);
      await get(client);
      await until('the watch', () => seed.watchers.size === 1);
      seed.kill();
      await arriveAt(client, nodeAt(nodes, 1));
      await clock.advanceUntil('a watch elsewhere', () =>
        nodes.slice(1).some((node) => node.watchers.size > 0),
      );
    }));

  it('stops using a removed node, even if it still responds', () =>
    withSeed(2, async (client, nodes, seed) => {
      describeCluster(nodes, 3);
      await get(client);
      await until('the watch', () => seed.watchers.size === 1);
      describeCluster(nodes, 4, [1]);
      seed.tell();
      await arriveAt(client, nodeAt(nodes, 1));
      const before = seed.batches.length;
      for (let n = 0; n < 20; n++) await get(client);
      expect(seed.batches).to.have.length(before);
    }));

  it('moves the watch to another node when the watched node stops responding', () =>
    withSeed(2, async (client, nodes, seed, clock) => {
      describeCluster(nodes, 3);
      seed.onWatch = (watcher) => {
        seed.tell(watcher, { heartbeatMs: 200 });
      };
      await get(client);
      await clock.advanceUntil('another node', () => nodeAt(nodes, 1).watches.length > 0);
      expect(nodeAt(nodes, 1).watches[0]?.fromVersion).to.equal(3);
    }));

  it('fetches the topology from a node that reports a newer version than the watch has delivered', () =>
    withSeed(2, async (client, nodes, seed, clock) => {
      const other = nodeAt(nodes, 1);
      describeCluster(nodes, 3);
      seed.onWatch = (watcher) => {
        seed.tell(watcher, { leaders: [{ shardId: 1, nodeId: 2, term: 1 }] });
      };
      await arriveAt(client, other);
      describeCluster([other], 4);
      await get(client);
      await clock.advanceUntil('the watch has moved', () => other.watchers.size === 1);
      await until('the old watch has ended', () => seed.watchers.size === 0);
    }));

  it('tries other replicas while no leader is known', () =>
    withSeed(3, async (client, nodes, seed) => {
      describeCluster(nodes, 3);
      await get(client);
      await until('the watch', () => seed.watchers.size === 1);
      seed.onBatch = ({ request, reply }) => {
        reply((request.operations ?? []).map(() => ({ error: refusal('KV_UNAVAILABLE') })));
      };
      await client.put({ key: bytes('a'), value: bytes('1') });
      const before = seed.batches.length;
      for (let n = 0; n < 5; n++) await client.put({ key: bytes('a'), value: bytes('2') });
      expect(seed.batches).to.have.length(before);
      expect(nodeAt(nodes, 1).batches).to.have.length(6);
    }));

  it('backs off when requesting a topology version that no node has', () =>
    withSeed(1, async (client, nodes, seed, clock) => {
      describeCluster(nodes, 3);
      await get(client);
      await until('the watch', () => seed.watchers.size === 1);
      seed.version = 2 ** 60;
      seed.onWatch = () => undefined;
      await get(client);
      await clock.advanceUntil('the question', () => seed.watches.length === 2);
      for (let n = 0; n < 50; n++) await get(client);
      // The client asks again only after a second.
      clock.jump(900);
      await clock.settle();
      expect(seed.watches).to.have.length(2);
      expect(seed.batches.at(-1)?.header?.mapVersion).to.equal(3);
    }));
});

describe('a client that has no slot map yet', () => {
  it('asks for large replies', () =>
    withNodes({}, async ({ client, node }) => {
      await client.get({ key: Buffer.from('a') });
      expect(node.batches[0]?.header).to.include({ replyBytesMax: 64 * 2 ** 20 });
    }));
});

describe("a client that reads the topology after it has changed the cluster's configuration", () => {
  it("returns a topology that includes the client's own changes, even if one node is stale", () =>
    withNodes({ nodes: 2 }, async ({ client, nodes }) => {
      describeCluster(nodes, 5);
      const [behind, ahead] = [nodeAt(nodes, 0), nodeAt(nodes, 1)];
      await client.changeCluster({ kind: 'drain', node: 1 });
      describeCluster([behind], 4);
      expect((await client.topology()).version).to.equal(5);
      expect(ahead.unary.map(({ method }) => method)).to.include('GetTopology');
    }));

  it("fails while no node has a topology that includes the client's changes", () =>
    withNodes({ nodes: 2 }, async ({ client, nodes }) => {
      describeCluster(nodes, 5);
      await client.changeCluster({ kind: 'drain', node: 1 });
      describeCluster(nodes, 4);
      const { fields } = await errorOf(client.topology({ timeoutMs: 300 }));
      const messages = fields.attempts?.map(({ message }) => message) ?? [];
      expect(messages.at(-1)).to.include('knows version 4 of the topology');
    }));
});

describe('D31: a client that gets redirects naming the shard that owns a slot', () => {
  const range = { first: 0, last: slotCount - 1, shardId: 1 };
  const rest = {
    nodes: [],
    shards: [],
    metadataNodes: [],
    operations: [],
    settings: [],
    migrations: [],
    pins: [],
  };
  const topology = (version: number, epoch: number): Parameters<Routes['applyTopology']>[0] => ({
    clusterId: 'c',
    document: '',
    version,
    slots: [{ ...range, epoch }],
    ...rest,
  });
  const wrong = (shardId: number, slotEpoch: number, leaderAddress: string): KvError =>
    new KvError('refused', {
      code: 'KV_WRONG_SHARD',
      outcome: 'notApplied',
      shardId,
      slotEpoch,
      leaderAddress,
    });

  it("follows whichever of the redirect and the slot map has the higher ownership epoch for the slot, whatever the map's version", () => {
    const routes = new Routes(['a:1']);
    routes.applyTopology(topology(5, 2));
    routes.onFailure(slot(7), 'a:1', wrong(2, 3, 'b:1'));
    expect([routes.findShard(slot(7)), routes.findShard(slot(8))]).to.deep.equal([2, 1]);
    expect(routes.pickLeaderEndpoint(slot(7))).to.equal('b:1');
    routes.applyTopology(topology(9, 2));
    expect(routes.findShard(slot(7)), 'a newer map that is behind').to.equal(2);
    routes.onFailure(slot(7), 'a:1', wrong(4, 2, 'c:1'));
    expect(routes.findShard(slot(7)), 'an older hint').to.equal(2);
    expect(routes.pickLeaderEndpoint(slot(7))).to.equal('b:1');
    routes.applyTopology(topology(10, 4));
    expect(routes.findShard(slot(7)), 'the map has caught up').to.equal(1);
  });

  it('R72: follows the redirects until the request succeeds, keeping one request id', () =>
    withSeed(2, async (client, nodes, seed) => {
      const other = nodeAt(nodes, 1);
      describeCluster(nodes, 3);
      seed.onBatch = ({ request, reply }) => {
        const hint = { shardId: 2, slotEpoch: 2, leaderAddress: other.endpoint };
        const error = refusal('KV_WRONG_SHARD', hint);
        reply(
          (request.operations ?? []).map(({ get: read }) =>
            read ? { get: { found: false } } : { error },
          ),
        );
      };
      expect((await client.increment({ key: bytes('n'), delta: 1 })).value).to.equal(1);
      expect(other.batches.flatMap(({ operations = [] }) => operations)).to.have.length(1);
    }));
});
