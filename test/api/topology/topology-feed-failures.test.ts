import { expect } from 'chai';
import { nodeId, replicaId } from '../../../raft/index.js';
import type { TopologyReply } from '../../../proto/messages.js';
import { buildTopologyReply } from '../../../src/api/services/admin-service.js';
import { TopologyFeed } from '../../../src/api/services/topology-feed.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { FakeNode, type Watcher } from '../../client/support/fake-node.js';
import { clusterOf } from '../../meta/clusters.js';
import { ManualClock } from '../../support/manual-clock.js';

/** A fake node's response: it returns a topology, or throws if the node is unreachable. */
type Answer = (knownVersion: number) => TopologyReply;

const unreachable: Answer = () => {
  throw new Error('connection refused');
};

/** A topology feed on node 9, which is not in the metadata group (nodes 1, 2 and 3). */
class Stage {
  readonly clock = new ManualClock();
  readonly view = new ClusterView();
  readonly log: string[] = [];
  readonly asked: string[] = [];
  readonly answers = new Map<string, Answer>();
  isInformed = false;
  readonly feed: TopologyFeed;

  constructor(addresses: readonly string[] = ['one', 'two', 'three']) {
    this.view.update(this.topology(5, addresses));
    this.feed = new TopologyFeed({
      clock: this.clock,
      log: (_level, _fields, message) => this.log.push(message),
      node: 9,
      clusterId: 'prod',
      directoryId: '',
      initialAddresses: [],
      view: this.view,
      link: {
        getTopology: ({ address }, knownVersion = 0) => {
          this.asked.push(address);
          return Promise.resolve().then(() =>
            (this.answers.get(address) ?? unreachable)(knownVersion),
          );
        },
      },
      hasLocalSource: () => this.isInformed,
      onTopology: (topology) => {
        this.view.update(topology);
      },
    });
  }

  topology(version: number, addresses: readonly string[] = ['one', 'two', 'three']): Topology {
    const made = clusterOf(addresses.length, { shards: 1, replication: 1 });
    return {
      ...made,
      clusterId: 'prod',
      version,
      nodes: made.nodes.map((node, at) => ({ ...node, clientAddress: addresses[at] ?? '' })),
      metadata: made.nodes.map(({ id }) => ({ replica: replicaId(id), node: nodeId(id) })),
    };
  }

  /** Announces a version, and waits until the resulting requests are answered. */
  async name(version: number): Promise<readonly string[]> {
    this.asked.length = 0;
    this.feed.onMapVersion(version);
    await this.clock.settle();
    return [...this.asked];
  }
}

async function until(what: string, isSo: () => boolean): Promise<void> {
  const deadline = performance.now() + 15_000;
  while (!isSo()) {
    if (performance.now() > deadline) throw new Error(`not within 15 s: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

describe('a node that fetches the topology from other nodes', () => {
  let stage: Stage;
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => {
    stage.feed.close();
  });

  it('fetches the topology only after learning of a newer version', async () => {
    stage.answers.set('one', () => buildTopologyReply(stage.topology(7)));
    expect(await stage.name(5)).to.deep.equal([]);
    expect(await stage.name(7)).to.deep.equal(['one']);
    expect(stage.view.version).to.equal(7);
  });

  it('tries the next node if one is unreachable, has no newer topology, or sends an invalid document', async () => {
    stage.answers.set('one', unreachable);
    stage.answers.set('two', () => ({ ...buildTopologyReply(stage.topology(7)), document: '{' }));
    stage.answers.set('three', () => buildTopologyReply(stage.topology(6)));
    expect(await stage.name(7)).to.deep.equal(['one', 'two', 'three']);
    expect(stage.view.version).to.equal(6);
  });

  it('doubles the backoff after each round that finds no newer topology', async () => {
    const known = buildTopologyReply(stage.topology(5));
    for (const address of ['one', 'two', 'three']) stage.answers.set(address, () => known);
    const rounds: number[] = [];
    for (let ms = 0; ms < 120_000; ms += 50) {
      if ((await stage.name(Number.MAX_SAFE_INTEGER)).length > 0) rounds.push(ms);
      stage.clock.stall(50);
    }
    expect(stage.view.version).to.equal(5);
    // The backoff starts at 0.25 s and doubles up to 30 s, so not every request causes a fetch.
    expect(rounds.length).to.be.within(8, 12);
    expect((rounds.at(-1) ?? 0) - (rounds.at(-2) ?? 0)).to.be.within(25_000, 31_000);
  });

  it('resets the backoff after a round that found a newer topology', async () => {
    stage.answers.set('one', unreachable);
    for (let round = 0; round < 6; round++) {
      await stage.name(7);
      stage.clock.stall(30_000);
    }
    stage.answers.set('one', () => buildTopologyReply(stage.topology(7)));
    await stage.name(7);
    stage.answers.set('one', () => buildTopologyReply(stage.topology(8)));
    stage.clock.stall(250);
    await stage.name(8);
    expect(stage.view.version).to.equal(8);
  });

  it('ignores topologies of another cluster, however new they are', async () => {
    const foreign = { ...stage.topology(1_000_000), clusterId: 'another' };
    stage.answers.set('one', () => buildTopologyReply(foreign));
    stage.answers.set('two', () => buildTopologyReply(stage.topology(7)));
    expect(await stage.name(1_000_000)).to.deep.equal(['one', 'two']);
    expect([stage.view.version, stage.view.topology.clusterId]).to.deep.equal([7, 'prod']);
  });
});

describe('a node that watches the topology on other nodes', function () {
  this.timeout(60_000);
  const nodes: FakeNode[] = [];
  let stage: Stage | undefined;
  afterEach(() => {
    stage?.feed.close();
    for (const node of nodes.splice(0)) node.kill();
  });

  async function start(tell: (stage: Stage, watcher: Watcher, node: FakeNode) => void) {
    const [one, two] = [await new FakeNode().start(), await new FakeNode().start()];
    nodes.push(one, two);
    Object.assign(one, { clusterId: 'prod', nodeId: 1 });
    Object.assign(two, { clusterId: 'prod', nodeId: 2 });
    const made = new Stage([one.endpoint, two.endpoint]);
    stage = made;
    for (const node of nodes)
      node.onWatch = (watcher) => {
        tell(made, watcher, node);
      };
    return { stage: made, one, two };
  }

  const send = (node: FakeNode, watcher: Watcher, topology: Topology): void => {
    const { version } = topology;
    // The heartbeat interval is long, so that the test's clock jumps do not time out a watch.
    node.tell(watcher, { topology: buildTopologyReply(topology), version, heartbeatMs: 3_600_000 });
  };

  it('watches a member of the metadata Raft group, and the next member if that one is unreachable', async () => {
    const {
      stage: made,
      one,
      two,
    } = await start((each, watcher, node) => {
      send(node, watcher, each.topology(7, [one.endpoint, two.endpoint]));
    });
    one.kill();
    made.clock.jump(500);
    await until('the first one is given up', () => made.log.length > 0);
    made.clock.jump(500);
    await until('the second one told', () => made.view.version === 7);
    expect([one.watches.length, two.watches.length]).to.deep.equal([0, 1]);
    expect(two.watches[0]).to.include({ withDocument: true });
  });

  it('periodically switches to another node, because a responsive node may still be partitioned', async () => {
    const {
      stage: made,
      one,
      two,
    } = await start((each, watcher, node) => {
      const version = node === one ? 5 : 6;
      send(node, watcher, each.topology(version, [one.endpoint, two.endpoint]));
    });
    made.clock.jump(500);
    await until('the first one is watched', () => one.watchers.size === 1);
    await made.clock.settle();
    expect(made.log).to.deep.equal([]);
    for (let ms = 0; ms <= 15_500; ms += 500) made.clock.jump(500);
    await until('the second one told', () => made.view.version === 6);
    await until('the first one is not watched any more', () => one.watchers.size === 0);
  });

  it('ignores unreadable events and topologies of another cluster', async () => {
    const {
      stage: made,
      one,
      two,
    } = await start((each, watcher, node) => {
      const addresses = [one.endpoint, two.endpoint];
      if (node === one) {
        const reply = {
          ...buildTopologyReply(each.topology(9, addresses)),
          document: '{"version": 9',
        };
        node.tell(watcher, { topology: reply, version: 9 });
      } else {
        send(node, watcher, { ...each.topology(9_000, addresses), clusterId: 'another' });
        send(node, watcher, each.topology(7, addresses));
      }
    });
    made.clock.jump(500);
    await until('the first one is given up', () => made.log.length > 0);
    expect(made.view.version).to.equal(5);
    made.clock.jump(500);
    await until('the second one told', () => made.view.version === 7);
    expect(made.view.topology.clusterId).to.equal('prod');
  });

  it('stops watching once its own replica of the metadata Raft group is up to date again', async () => {
    const {
      stage: made,
      one,
      two,
    } = await start((each, watcher, node) => {
      send(node, watcher, each.topology(6, [one.endpoint, two.endpoint]));
    });
    made.clock.jump(500);
    await until('it was told', () => made.view.version === 6);
    made.isInformed = true;
    made.clock.jump(500);
    await until('nobody is watched', () => one.watchers.size + two.watchers.size === 0);
    for (let look = 0; look < 60; look++) made.clock.jump(500);
    expect(one.watches.length + two.watches.length).to.equal(1);
  });
});
