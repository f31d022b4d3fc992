import { expect } from 'chai';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import {
  findDecommissionObstacle,
  findNamedNodes,
  removeIfDrained,
} from '../../src/cli/cluster/node-decommission.js';
import type { QuorateClient } from '../../src/client/index.js';
import { messageOf } from '../../src/runtime/errors.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { gatherOverview } from '../../src/overview/overview.js';
import { down, drain, metadataOn, spareCluster } from '../cluster/controller/decision-cases.js';
import { after, clusterOf, directoryOf, joinOf } from '../meta/clusters.js';
import { createStatus } from '../overview/fake-cluster.js';

interface Row {
  readonly title: string;
  /** By default, the only shard and the metadata group are on nodes 1 to 3, and 4 and 5 are spare. */
  readonly topology?: Topology;
  readonly leaving: readonly number[];
  readonly silent?: readonly number[];
  readonly expected: RegExp;
}

const onOneHost = { labels: { host: 'x' } };
const rows: readonly Row[] = [
  { title: 'accepts two of five nodes', leaving: [1, 2], expected: /^accepted$/ },
  {
    title: 'accepts two of five metadata voters',
    topology: spareCluster(metadataOn(1, 2, 3, 4, 5)),
    leaving: [4, 5],
    expected: /^accepted$/,
  },
  { title: 'accepts a node that is dead', leaving: [1], silent: [1], expected: /^accepted$/ },
  {
    title: 'accepts the repetition of an interrupted move of a single node',
    topology: after(clusterOf(1, { replication: 1 }), joinOf(2), drain(1), metadataOn(1, 2)),
    leaving: [1],
    expected: /^accepted$/,
  },
  { title: 'refuses three of five nodes', leaving: [1, 2, 4], expected: /needs 3 hosts.* 2 would/ },
  {
    title: 'does not count nodes that are draining or silent',
    topology: spareCluster(drain(4)),
    leaving: [1],
    silent: [5],
    expected: /needs 3 hosts.* 2 would/,
  },
  {
    title: 'counts two nodes on one host once',
    topology: after(clusterOf(3), joinOf(4, onOneHost), joinOf(5, onOneHost)),
    leaving: [1, 2],
    expected: /needs 3 hosts.* 2 would/,
  },
  {
    title: 'names the shard that has more replicas than hosts would remain',
    topology: clusterOf(5, { replication: 5 }),
    leaving: [5],
    expected: /^shard 1 needs 5 hosts.*shard remove-replica/,
  },
  {
    title: 'refuses while another replica of a group is missing',
    leaving: [1],
    silent: [2],
    expected: /on node 2, which does not answer/,
  },
  {
    title: 'names the recovery if a group has no quorum',
    leaving: [1, 2],
    silent: [1, 2],
    expected: /no quorum.*`quorate recover`/,
  },
];

describe('quorate node decommission', () => {
  for (const { title, topology = spareCluster(), leaving, silent = [], expected } of rows)
    it(`D102: ${title}`, async () => {
      const reply = buildTopologyReply(topology);
      const overview = await gatherOverview(reply, ({ nodeId }) =>
        silent.includes(nodeId)
          ? Promise.reject(new Error('refused'))
          : Promise.resolve(createStatus(reply, nodeId)),
      );
      expect(findDecommissionObstacle(overview, leaving) ?? 'accepted').to.match(expected);
    });

  it('does not call a node removed if it lost its disk and a successor runs at its address', async () => {
    const successor = joinOf(3, { directoryId: directoryOf(9) });
    const replaced = spareCluster(drain(3), { ...successor, kind: 'replaceNode', node: 3 });
    const result = removeIfDrained({} as QuorateClient, buildTopologyReply(replaced), 3);
    expect(await result.catch(messageOf)).to.match(/node 6 .* quorate node decommission 6/);
  });

  it('finds nodes by id, address and host, and prefers a member to its removed predecessor', () => {
    const successor = joinOf(3, { directoryId: directoryOf(9) });
    const replaced = after(clusterOf(3), down(3), { ...successor, kind: 'replaceNode', node: 3 });
    const find = (name: string): readonly number[] =>
      findNamedNodes(buildTopologyReply(replaced), name).map(({ nodeId }) => nodeId);
    expect(['3', 'node-3', 'node-2:7401'].map(find)).to.deep.equal([[3], [4], [2]]);
    expect(() => find('node-9')).to.throw("no node has the id, address or host 'node-9'");
  });
});
