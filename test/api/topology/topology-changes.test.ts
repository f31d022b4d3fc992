import { expect } from 'chai';
import { deltasMax } from '../../../src/api/services/topology-history.js';
import { QuorateClient } from '../../../src/client/index.js';
import { digestTopology } from '../../../src/meta/topology/patch.js';
import { emptyTopology, type Topology } from '../../../src/meta/topology/topology.js';
import { bytes, until } from '../../client/support/fake-cluster.js';
import { FakeNode } from '../../client/support/fake-node.js';
import { after, clusterOf, firstNode, initOf } from '../../meta/clusters.js';
import { Follower, Source, turn } from './topology-stage.js';

const weighed = (topology: Topology, weight: number, node = 1): Topology =>
  after(topology, { kind: 'setWeight', node, weight });

function versionsAfter(topology: Topology, count: number): readonly Topology[] {
  let last = topology;
  return Array.from({ length: count }, (_, n) => (last = weighed(last, 200 + n)));
}

const v1 = clusterOf(3);
const v2 = weighed(v1, 2);
const v3 = weighed(v2, 3, 2);
const v4 = weighed(v3, 4, 3);

async function watching(known = v1): Promise<{ source: Source; node: Follower }> {
  const [source, node] = [new Source(known), new Follower(known)];
  await node.watch(source);
  return { source, node };
}

describe('sending cluster topology changes to a node as deltas', () => {
  it('encodes a change to one of 1,024 shards in under 1 KB, and reuses the other records', async () => {
    const large = clusterOf(3, { shards: 1024 });
    const { source, node } = await watching(large);
    await source.take(after(large, { kind: 'removeReplica', shard: 500, node: 1 }));
    expect(source.lastBytes).to.be.within(1, 1000);
    const { shards, slots } = node.view.topology;
    expect(shards.filter((each, at) => each !== large.shards[at])).to.deep.equal([
      source.topology.shards[499],
    ]);
    expect(slots).to.equal(large.slots);
  });

  it('delivers several deltas to a slow watcher in one event', async () => {
    const { source, node } = await watching();
    let read = (): void => undefined;
    source.reading = new Promise((resolve) => (read = resolve));
    for (const topology of [v2, v3, v4]) await source.take(topology);
    read();
    await turn();
    expect(source.sent).to.deep.equal([1, 2]);
    expect(node.view.topology).to.deep.equal(v4);
  });

  for (const [why, shards, most] of [
    ['too many', 256, deltasMax],
    ['larger than it', 4, 6],
  ] as const)
    it(`sends the full topology instead when the deltas are ${why}`, async () => {
      const { source, node } = await watching(clusterOf(3, { shards }));
      for (const count of [most, most + 1, 1])
        await source.take(...versionsAfter(source.topology, count));
      expect(source.sent).to.deep.equal([most, 'whole', 1]);
      expect(node.view.topology).to.deep.equal(source.topology);
    });

  it('resumes deltas from another node, whether that node is ahead or behind', async () => {
    const { source, node } = await watching();
    const [ahead, behind] = [new Source(v1), new Source(v1)];
    await source.take(v2);
    await ahead.take(v2, v3);
    await node.watch(ahead);
    await node.watch(behind);
    for (const topology of [v2, v3, v4]) await behind.take(topology);
    expect([ahead.sent, behind.sent]).to.deep.equal([[1], [1]]);
    expect(node.view.topology).to.deep.equal(v4);
  });

  it('lets a node fetch newer deltas from a second node while its watch on a lagging node keeps working', async () => {
    const { source, node } = await watching();
    const other = new Source(v1);
    await other.take(v2, v3);
    await node.ask(other);
    expect(node.view.topology).to.deep.equal(v3);
    expect(source.get(v3.version, digestTopology(v3)).document).to.equal('');
    for (const topology of [v2, v4]) await source.take(topology);
    expect([other.sent, source.sent, node.troubles]).to.deep.equal([[2], [1, 1], []]);
    expect(node.view.topology).to.deep.equal(v4);
  });

  it('D07: sends no deltas to a node that has a different topology with the same version', async () => {
    const [source, node] = [new Source(v2), new Follower(weighed(v1, 77))];
    await node.watch(source);
    await source.take(v3);
    expect(source.sent).to.deep.equal(['whole']);
    expect(node.view.topology).to.deep.equal(v3);
  });

  it('D07: sends the full topology instead of deltas after a forced recovery from quorum loss', async () => {
    const { source, node } = await watching();
    const members = [{ replica: 1, node: 1 }];
    await source.take(after(v1, { kind: 'recoverGroup', group: 0, generation: 9, members }));
    await source.take(weighed(source.topology, 5));
    expect(source.sent).to.deep.equal(['whole', 1]);
    expect(node.view.topology).to.deep.equal(source.topology);
  });

  it('rejects deltas that yield a wrong topology, and gets the full topology on the next watch', async () => {
    const { source, node } = await watching();
    source.alter = ({ topology, patches = [] }) => ({
      topology,
      patches: patches.map((text) => text.replace('"at":0', '"at":1')),
    });
    await source.take(v2);
    expect(node.view.topology).to.equal(v1);
    expect(node.troubles.join()).to.include('does not fit');
    await node.watch(source);
    await source.take(v3);
    expect(source.sent).to.deep.equal([1, 'whole', 1]);
    expect(node.view.topology).to.deep.equal(v3);
  });

  it('includes the permissions version in deltas, so that the node knows when to refetch permissions', async () => {
    const { source, node } = await watching();
    await source.take({ ...v1, version: 2, rightsVersion: 2 });
    expect([source.sent, node.view.topology.rightsVersion]).to.deep.equal([[1], 2]);
  });

  it('sends only full topologies to a watcher that does not ask for deltas, as older software does not', async () => {
    const source = new Source(v1);
    source.watch({ withDocument: true }, () => undefined);
    await source.take(v2);
    expect(source.sent).to.deep.equal(['whole', 'whole']);
  });
});

describe('a client that receives cluster topology changes as deltas', () => {
  let node: FakeNode;
  let source: Source;
  let client: QuorateClient;

  beforeEach(async () => {
    node = await new FakeNode().start();
    source = new Source(
      after(emptyTopology, initOf([firstNode(1, { clientAddress: node.endpoint })])),
    );
    let stop = (): void => undefined;
    node.onWatch = (watcher) => {
      stop();
      stop = source.watch(watcher.request, (event) => watcher.write(event));
    };
    client = new QuorateClient({ endpoints: [node.endpoint] });
    await client.get({ key: bytes('a') });
    await until('the first topology', () => source.sent.length === 1);
  });
  afterEach(() => {
    client.close();
    node.kill();
  });

  it('resumes deltas after the watch stream breaks', async () => {
    await source.take(weighed(source.topology, 2));
    for (const watcher of node.watchers) watcher.end();
    await until('the next watch', () => node.watches.length === 2);
    await source.take(weighed(source.topology, 3));
    expect(node.watches[1]?.fromVersion).to.equal(2);
    expect(source.sent).to.deep.equal(['whole', 1, 1]);
  });

  it('rejects deltas after a version gap, and gets the full topology on the next watch', async () => {
    source.alter = (event) => ({ ...event, changes: event.changes?.slice(1) ?? [] });
    await source.take(...versionsAfter(source.topology, 2));
    await until('the next watch', () => source.sent.length === 3);
    expect(source.sent).to.deep.equal(['whole', 2, 'whole']);
  });
});
