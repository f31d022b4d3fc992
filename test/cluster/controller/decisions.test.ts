import { expect } from 'chai';
import { groupId, nodeId } from '../../../raft/index.js';
import { decide, listGroupsNeedingReports } from '../../../src/cluster/decisions.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { findShard } from '../../../src/meta/topology/topology.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';
import {
  replaceAfterMs,
  situationOf,
  decided,
  nodesOf,
  replicasOf,
  spareCluster,
  down,
  up,
  replace,
  drain,
  drainTo,
  setting,
  metadataOn,
  brief,
  type World,
} from './decision-cases.js';

describe("the cluster controller's decisions about nodes", () => {
  const three = clusterOf(3, { shards: 1 });
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    { title: 'changes nothing while all nodes are connected', topology: three, expected: [] },
    { title: 'ignores a brief disconnection', topology: three, silent: { 2: 2_999 }, expected: [] },
    {
      title: 'marks a node suspect after suspectAfterMs',
      topology: three,
      silent: { 2: 3_000 },
      expected: ['2 suspect'],
    },
    {
      title: 'marks a node down after downAfterMs',
      topology: three,
      silent: { 2: 10_000 },
      expected: ['2 down'],
    },
    {
      title: 'marks a suspect node down after downAfterMs',
      topology: after(three, { kind: 'setNodeState', node: 2, state: 'suspect', nowMs: 3_000 }),
      silent: { 2: 10_000 },
      expected: ['2 down'],
    },
    {
      title: 'marks a reconnected node up',
      topology: after(three, down(2)),
      expected: ['2 up'],
    },
    {
      title: "D06: counts a node's downtime only from the start of this leadership",
      topology: three,
      silent: { 2: 600_000 },
      leadingMs: 2_999,
      expected: [],
    },
    {
      title: 'D06: a new leader marks a node suspect after the full suspectAfterMs',
      topology: three,
      silent: { 2: 600_000 },
      leadingMs: 3_000,
      expected: ['2 suspect'],
    },
    {
      title: 'keeps a node down while a new leader is still measuring its downtime',
      topology: after(three, down(2)),
      silent: { 2: 600_000 },
      leadingMs: 5_000,
      expected: [],
    },
    {
      title: 'keeps a disconnected node in the draining state',
      topology: after(three, drain(2)),
      silent: { 2: 100_000 },
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; no node on another host is up: add one; ' +
          'its metadata replica waits for a node on another host',
      ],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      expect(decided(world).map(brief)).to.deep.equal(expected);
    });

  it('makes no decision about a node without connection data, or before bootstrap', () => {
    const situation = situationOf({ topology: after(three, down(2)) });
    expect(decide({ ...situation, connections: new Map() })).to.deep.equal([]);
    const { topology } = situation;
    expect(decide({ ...situation, topology: { ...topology, version: 0 } })).to.deep.equal([]);
  });
});

describe("the cluster controller's decisions about lost replicas", () => {
  const lost = { silent: { 2: replaceAfterMs } } as const;
  const lostReplica =
    findShard(spareCluster(), 1)?.replicas.find(({ node }) => node === 2)?.replica ?? 0;
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    {
      title: 'replaces the replica of a node that stays down',
      topology: spareCluster(down(2)),
      ...lost,
      expected: ['shard 1: 2 -> 4'],
    },
    {
      title: 'D06: replaces no replica before replaceAfterMs has passed',
      topology: spareCluster(down(2)),
      silent: { 2: replaceAfterMs - 1 },
      expected: [],
    },
    {
      title: 'D06: replaces no replica until this leader has seen the node down that long',
      topology: spareCluster(down(2)),
      ...lost,
      leadingMs: replaceAfterMs - 1,
      expected: [],
    },
    {
      title: 'replaces no replica until the shard reports its members',
      topology: spareCluster(down(2)),
      ...lost,
      voters: null,
      expected: [],
    },
    {
      title: 'replaces no replica during an earlier membership change',
      topology: spareCluster(down(2)),
      ...lost,
      voters: [...replicasOf(spareCluster()), 99],
      expected: [],
    },
    {
      title: 'replaces a lost replica that a late cancellation has left as a learner',
      topology: spareCluster(down(2)),
      ...lost,
      voters: [...replicasOf(spareCluster()).filter((id) => id !== lostReplica), 99],
      learners: [lostReplica],
      expected: ['shard 1: 2 -> 4'],
    },
    {
      title: 'replaces no replica until a previously added one is a voter',
      topology: spareCluster(down(2), { kind: 'addReplica', shard: 1, node: 4 }),
      ...lost,
      voters: replicasOf(spareCluster()),
      expected: [],
    },
    {
      title: 'replaces no replica while the remaining ones have no majority',
      topology: spareCluster(down(2)),
      silent: { 2: replaceAfterMs, 3: 1 },
      expected: [],
    },
    {
      title: 'does not place a replacement on a disconnected node',
      topology: spareCluster(down(2)),
      silent: { 2: replaceAfterMs, 4: 1 },
      expected: ['shard 1: 2 -> 5'],
    },
    {
      title: 'replaces no replica when no other host is up',
      topology: after(clusterOf(3, { shards: 1 }), down(2)),
      ...lost,
      expected: [],
    },
    {
      title: 'pauses repairs while repairsMax is 0',
      topology: spareCluster(down(2), setting('repairsMax', 0)),
      ...lost,
      expected: [],
    },
    {
      title: 'adds a replica in place of one that was forcibly removed',
      topology: spareCluster({ kind: 'removeNode', node: 2, force: true, nowMs: 3_000 }),
      expected: ['shard 1: + 4'],
    },
    {
      title: 'adds no replica until the shard has dropped the forcibly removed one',
      topology: spareCluster({ kind: 'removeNode', node: 2, force: true, nowMs: 3_000 }),
      voters: replicasOf(spareCluster()),
      expected: [],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      expect(decided(world).map(brief)).to.deep.equal(expected);
    });

  it('starts up to repairsMax replacements, beginning with the shards that have the fewest live replicas', () => {
    const cluster = after(
      clusterOf(7, { shards: 12, replication: 5 }),
      setting('repairsMax', 3),
      ...[1, 2].map((node) => down(node)),
    );
    const silent = { 1: replaceAfterMs, 2: replaceAfterMs };
    const commands = decided({ topology: cluster, silent });
    const liveIn = (shard: number): number =>
      (findShard(cluster, shard)?.replicas ?? []).filter(({ node }) => node > 2).length;
    const begun = commands.map((each) => (each.kind === 'replaceReplica' ? each.shard : 0));
    expect(begun.length).to.equal(3);
    expect(new Set(begun).size).to.equal(3);
    expect(begun.map(liveIn)).to.deep.equal([3, 3, 3]);
  });
});

describe("the cluster controller's decisions about a replica replacement in progress", () => {
  // Operation 1 replaces replica 5 on node 2 with a new replica on node 4.
  const begun = spareCluster(down(2), replace(2, 4));
  const before = replicasOf(spareCluster());
  const [to = 0] = replicasOf(begun).filter((replica) => !before.includes(replica));
  const [from = 0] = before.filter((replica) => !replicasOf(begun).includes(replica));
  const away = { 2: 400_000 };
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    {
      title: 'reports no progress before the shard has started the replacement',
      topology: begun,
      silent: away,
      voters: before,
      expected: [],
    },
    {
      title: 'names the way out if only an unlisted replica votes, which may block the new one',
      topology: spareCluster(replace(2, 4)),
      voters: [99],
      expected: [
        `1 running: replica ${to} waits to be added: if node 4 has the only voter, cancel this operation`,
      ],
    },
    {
      title: 'reports that the new replica is catching up',
      topology: begun,
      silent: away,
      voters: before,
      learners: [to],
      expected: [`1 running: replica ${to} is catching up`],
    },
    {
      title: 'reports that the old replica is leaving',
      topology: begun,
      silent: away,
      voters: [...before, to],
      expected: [`1 running: replica ${to} is a voter, replica ${from} is leaving`],
    },
    {
      title: 'completes the replacement when the voters match the topology',
      topology: begun,
      silent: away,
      expected: [`1 done: replica ${to} on node 4 has taken over`],
    },
    {
      title: 'continues the replacement while the shard has an extra member',
      topology: begun,
      silent: away,
      learners: [99],
      expected: [`1 running: replica ${to} is a voter, replica ${from} is leaving`],
    },
    {
      title: 'D06: cancels the replacement if the old node returns before promotion',
      topology: begun,
      voters: before,
      learners: [to],
      expected: ['2 up', '1 cancelled: node 2 is up again'],
    },
    {
      title: 'D06: continues the replacement if the old node returns after promotion',
      topology: begun,
      voters: [...before, to],
      expected: ['2 up', `1 running: replica ${to} is a voter, replica ${from} is leaving`],
    },
    {
      title: 'continues the replacement if the old node was never down',
      topology: spareCluster(replace(2, 4)),
      voters: before,
      learners: [to],
      expected: [`1 running: replica ${to} is catching up`],
    },
    {
      title: 'keeps the replacement open until the shard reports its members',
      topology: begun,
      voters: null,
      expected: ['2 up'],
    },
    {
      title: 'fails the replacement when its target goes down, and tries another node',
      topology: begun,
      silent: { 2: 400_000, 4: 10_000 },
      voters: before,
      expected: [
        '4 down',
        '1 failed: node 4 went down: the cluster tries another node',
        'shard 1: 2 -> 5',
      ],
    },
    {
      title: 'retries a failed replacement only after its target has left the shard',
      topology: begun,
      silent: { 2: 400_000, 4: 10_000 },
      voters: before,
      learners: [to],
      expected: ['4 down', '1 failed: node 4 went down: the cluster tries another node'],
    },
    {
      title: 'continues the replacement despite a down target once the old replica has left',
      topology: begun,
      silent: { 2: 400_000, 4: 10_000 },
      voters: replicasOf(begun),
      learners: [99],
      expected: ['4 down', `1 running: replica ${to} is a voter, replica ${from} is leaving`],
    },
    {
      title: 'continues the replacement while its target is briefly disconnected',
      topology: begun,
      silent: { 2: 400_000, 4: 9_999 },
      voters: before,
      learners: [to],
      expected: ['4 suspect', `1 running: replica ${to} is catching up`],
    },
    {
      title: 'fails the replacement if its target is drained before promotion',
      topology: after(begun, drain(4)),
      silent: away,
      voters: before,
      expected: [
        '1 failed: node 4 is being drained: the cluster tries another node',
        'shard 1: 2 -> 5',
        '2 done: the node has no replicas left: it can be removed',
      ],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      expect(decided(world).map(brief)).to.deep.equal(expected);
    });
});

describe("the cluster controller's decisions about draining a node", () => {
  const noMetadata = metadataOn(1, 3);
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    {
      title: "starts replacing a draining node's replicas immediately",
      topology: spareCluster(noMetadata, drain(2)),
      expected: ['shard 1: 2 -> 4', '1 running: replicas left: 1 (shard 1), moving: 1'],
    },
    {
      title: "replaces a draining node's replicas even while it is disconnected",
      topology: spareCluster(noMetadata, drain(2)),
      silent: { 2: 1_000 },
      expected: ['shard 1: 2 -> 4', '1 running: replicas left: 1 (shard 1), moving: 1'],
    },
    {
      title: 'uses the requested target node rather than the least loaded one',
      topology: spareCluster(noMetadata, drainTo(2, 5)),
      expected: ['shard 1: 2 -> 5', '1 running: replicas left: 1 (shard 1), moving: 1'],
    },
    {
      title: 'waits while the requested target node is briefly disconnected',
      topology: spareCluster(noMetadata, drainTo(2, 5)),
      silent: { 5: 1_000 },
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; waits for node 5, which is not connected',
      ],
    },
    {
      title: 'uses another node when the requested target is down',
      topology: spareCluster(noMetadata, drainTo(2, 5), down(5)),
      silent: { 5: 100_000 },
      expected: ['shard 1: 2 -> 4', '1 running: replicas left: 1 (shard 1), moving: 1'],
    },
    {
      title: 'skips a shard while another of its replicas is disconnected',
      topology: spareCluster(noMetadata, drain(2)),
      silent: { 3: 1_000 },
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; shard 1 waits for node 3, which is not connected',
      ],
    },
    {
      title: 'moves no replica until the shard reports its members',
      topology: spareCluster(noMetadata, drain(2)),
      voters: null,
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; shard 1 waits for its leader to answer',
      ],
    },
    {
      title: 'pauses the drain while repairs are paused',
      topology: spareCluster(noMetadata, drain(2), setting('repairsMax', 0)),
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; paused by the setting repairsMax',
      ],
    },
    {
      title: 'completes the drain when no replicas are left',
      topology: spareCluster(noMetadata, drain(4)),
      expected: ['1 done: the node has no replicas left: it can be removed'],
    },
    {
      title: 'continues the drain while the node has a metadata replica',
      topology: after(clusterOf(4, { shards: 1, replication: 1 }), drain(3)),
      expected: ['1 running: its metadata replica waits for a node on another host'],
    },
    {
      title: "cancels the drain's replacements when the node is undrained",
      topology: spareCluster(noMetadata, drain(2), replace(2, 4), {
        kind: 'undrain',
        node: 2,
        nowMs: 4_000,
      }),
      voters: replicasOf(spareCluster()),
      expected: ['2 cancelled: node 2 is up again'],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      expect(decided(world).map(brief)).to.deep.equal(expected);
    });
});

describe('the Raft groups whose membership the metadata leader queries', () => {
  const asked = (world: World): readonly number[] => listGroupsNeedingReports(situationOf(world));
  const cluster = after(clusterOf(3, { shards: 2 }), joinOf(4));

  it('queries no group while all nodes are up', () => {
    expect(asked({ topology: cluster })).to.deep.equal([]);
    expect(asked({ topology: after(cluster, down(2)), silent: { 2: 20_000 } })).to.deep.equal([]);
  });

  it('queries the groups with replicas on lost or draining nodes', () => {
    const lost = after(cluster, down(2));
    expect(asked({ topology: lost, silent: { 2: replaceAfterMs } })).to.deep.equal([0, 1, 2]);
    expect(asked({ topology: after(cluster, drain(1)) })).to.deep.equal([0, 1, 2]);
    expect(asked({ topology: after(cluster, drain(4)) })).to.deep.equal([]);
  });

  it('queries only the groups under repair once the limit on concurrent repairs is reached', () => {
    const moving = after(cluster, drain(1), setting('repairsMax', 1), replace(1, 4));
    expect(asked({ topology: moving })).to.deep.equal([0, 1]);
  });

  it('queries under-replicated groups', () => {
    const forced: MetaCommand = { kind: 'removeNode', node: 2, force: true, nowMs: 3_000 };
    expect(asked({ topology: after(cluster, forced) })).to.deep.equal([0, 1, 2]);
  });

  it('keeps querying a group whose added replica is not yet a voter, even at the limit on concurrent repairs', () => {
    const forced: MetaCommand = { kind: 'removeNode', node: 2, force: true, nowMs: 3_000 };
    const topology = after(cluster, forced, setting('repairsMax', 1));
    const commands = decided({ topology });
    expect(commands.map(brief)).to.deep.equal(['shard 1: + 4']);
    expect(asked({ topology: after(topology, ...commands) })).to.include(groupId(1));
  });
});

describe('nodes on one host', () => {
  it('never places two replicas of a shard on one host, even if no other host is free', () => {
    const topology = after(
      clusterOf(3, { shards: 1 }),
      joinOf(4, { labels: { host: 'a' } }),
      { kind: 'setLabels', node: 3, labels: { host: 'a' } },
      down(2),
    );
    expect(nodesOf(topology)).to.have.members([1, 2, 3].map(nodeId));
    expect(decided({ topology, silent: { 2: replaceAfterMs } })).to.deep.equal([]);
    // The replica being replaced does not count as occupying its host.
    const other = after(topology, up(2, 4_000), down(3, 4_500));
    const commands = decided({ topology: other, silent: { 3: replaceAfterMs } });
    expect(commands.map(brief)).to.deep.equal(['shard 1: 3 -> 4']);
  });
});
