import { expect } from 'chai';
import type { TopologyReply } from '../../../proto/messages.js';
import { buildTopologyReply } from '../../../src/api/services/admin-service.js';
import { TopologyFeed } from '../../../src/api/services/topology-feed.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { clusterOf, directoryOf } from '../../meta/clusters.js';
import { ManualClock } from '../../support/manual-clock.js';

const known = clusterOf(3, { shards: 1 });
const newer: Topology = { ...known, version: known.version + 1_000_000, generation: 7 };

/**
 * Creates the feed of node 2, which gets updates from its own metadata replica. Node 1 has the
 * topology `there`.
 */
function feedAt(
  there: Topology,
  own?: Topology,
  ownDirectory = directoryOf(2),
): { view: ClusterView; asked: string[]; logged: string[]; close: () => void } & {
  hint: (version: number) => void;
  pass: (ms: number) => Promise<void>;
} {
  const clock = new ManualClock();
  const view = new ClusterView();
  if (own !== undefined) view.update(own);
  const asked: string[] = [];
  const logged: string[] = [];
  const feed = new TopologyFeed({
    clock,
    log: (_level, _fields, message) => logged.push(message),
    node: 2,
    clusterId: known.clusterId,
    directoryId: ownDirectory,
    initialAddresses: ['node-3:7400', 'node-1:7400'],
    view,
    link: {
      getTopology: ({ address }): Promise<TopologyReply> => {
        asked.push(address);
        return address === 'node-1:7400'
          ? Promise.resolve(buildTopologyReply(there))
          : Promise.reject(new Error('does not answer'));
      },
    },
    hasLocalSource: () => true,
    onTopology: (topology) => {
      view.update(topology);
    },
  });
  return {
    view,
    asked,
    logged,
    close: () => {
      feed.close();
    },
    hint: (version) => {
      feed.onMapVersion(version);
    },
    pass: async (ms) => {
      for (let passed = 0; passed < ms; passed += 500) {
        clock.jump(500);
        await clock.settle();
      }
    },
  };
}

describe('a node that polls other nodes for the cluster topology', () => {
  it('D07: polls even while its own metadata Raft group responds, because that group may be an outdated majority', async () => {
    const { view, pass, close } = feedAt(newer, known);
    await pass(1000);
    expect(view.topology.generation).to.equal(7);
    close();
  });

  it('polls every ten seconds, and immediately on hearing of a newer topology version', async () => {
    const { asked, pass, hint, close } = feedAt(known, known);
    await pass(60_000);
    // Each round polls the two other nodes.
    expect(asked).to.have.length.within(10, 14);
    const before = asked.length;
    hint(known.version + 1);
    await pass(0);
    expect(asked.length).to.be.greaterThan(before);
    close();
  });

  it('polls the other bootstrap nodes while this node has no topology', async () => {
    const { view, pass, close } = feedAt(newer);
    await pass(1000);
    expect(view.version).to.equal(newer.version);
    close();
  });

  it('R24, D01: a node with a wiped disk ignores a fetched topology, which would restart its old replicas', async () => {
    const { view, asked, logged, pass, close } = feedAt(newer, undefined, directoryOf(9));
    await pass(30_000);
    expect(asked).to.include('node-1:7400');
    expect(view.version).to.equal(0);
    expect(logged.filter((line) => line.includes('disk is lost'))).to.have.length(1);
    close();
  });

  it('never adopts the topology of another cluster, even while this node has none', async () => {
    const { view, asked, pass, close } = feedAt({ ...newer, clusterId: 'another' });
    await pass(1000);
    expect(asked).to.include('node-1:7400');
    expect(view.version).to.equal(0);
    close();
  });

  it('logs a failing watch only once until it recovers', () => {
    const clock = new ManualClock();
    const view = new ClusterView();
    view.update(known);
    const logged: string[] = [];
    let isUp = false;
    const feed = new TopologyFeed({
      clock,
      log: (_level, { endpoint }) => logged.push(String(endpoint)),
      node: 2,
      clusterId: known.clusterId,
      directoryId: directoryOf(2),
      initialAddresses: [],
      view,
      link: { getTopology: () => Promise.reject(new Error('does not answer')) },
      hasLocalSource: () => false,
      onTopology: () => undefined,
      watch: ({ onEvent, onEnd }) => {
        if (isUp) onEvent({});
        onEnd('connection refused');
        return () => undefined;
      },
    });
    const pass = (): void => {
      for (let n = 0; n < 100; n++) clock.jump(500);
    };
    pass();
    const [first, second, ...more] = logged;
    expect([first, second].sort()).to.deep.equal(['node-1:7400', 'node-3:7400']);
    expect(more).to.deep.equal([]);
    isUp = true;
    pass();
    expect(logged.length).to.be.greaterThan(4);
    feed.close();
  });
});
