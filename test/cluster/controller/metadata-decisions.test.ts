import { expect } from 'chai';
import { CommandPlan } from '../../../src/cluster/command-plan.js';
import { decideDrain } from '../../../src/cluster/drain-decisions.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';
import {
  replaceAfterMs,
  decided,
  situationOf,
  spareCluster,
  down,
  drain,
  setting,
  metadataOn,
  brief,
  type World,
} from './decision-cases.js';

describe("the cluster controller's decisions about the members of the metadata Raft group", () => {
  const three = { metadata: { voters: [1, 2, 3] } };
  const one = { topology: after(clusterOf(3, { shards: 1 }), metadataOn(1)), voters: null };
  const forced: MetaCommand = { kind: 'removeNode', node: 2, force: true, nowMs: 3_000 };
  const given = after(spareCluster(), metadataOn(1, 4, 3)).metadata[2]?.replica ?? 0;
  const replicasOn = (...nodes: number[]): readonly number[] =>
    after(spareCluster(), metadataOn(...nodes)).metadata.map(({ replica }) => replica);
  const alone = after(clusterOf(1, { shards: 1, replication: 1 }), joinOf(2));
  const handedOver = after(
    alone,
    { kind: 'addReplica', shard: 1, node: 2 },
    { kind: 'removeReplica', shard: 1, node: 1 },
  );
  const pair = after(handedOver, metadataOn(1, 2), drain(1));
  const pairVoters = pair.metadata.map(({ replica }) => replica);
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    {
      title: 'D40: grows the metadata group from 1 to 3 nodes',
      ...one,
      metadata: { voters: [1] },
      expected: ['metadata: 1, 2, 3'],
    },
    { title: 'changes nothing until the metadata group reports its members', ...one, expected: [] },
    {
      title: 'D40: grows the metadata group from 3 to 5 nodes',
      topology: spareCluster(),
      ...three,
      expected: ['metadata: 1, 2, 3, 4, 5'],
    },
    {
      title: 'keeps 3 members rather than 4, or 5 with two on one host',
      topology: after(
        clusterOf(3, { shards: 1 }),
        joinOf(4),
        joinOf(5, { labels: { host: 'x' } }),
        joinOf(6, { labels: { host: 'x' } }),
        drain(4),
      ),
      ...three,
      voters: null,
      expected: ['1 done: the node has no replicas left: it can be removed'],
    },
    {
      title: 'keeps the group unchanged while a member is even briefly disconnected',
      topology: spareCluster(),
      ...three,
      silent: { 3: 1 },
      expected: [],
    },
    {
      title: 'waits until an earlier membership change has finished',
      topology: spareCluster(),
      metadata: { voters: [1, 2, 3], learners: [9] },
      expected: [],
    },
    {
      title: 'replaces a member whose node stays down',
      topology: spareCluster(down(2)),
      ...three,
      silent: { 2: replaceAfterMs },
      voters: null,
      expected: ['metadata: 1, 4, 3'],
    },
    {
      title: 'shrinks the group from 5 to 3 nodes when no node can replace a lost member',
      topology: after(spareCluster(), metadataOn(1, 2, 3, 4, 5), down(4)),
      metadata: { voters: replicasOn(1, 2, 3, 4, 5) },
      silent: { 4: replaceAfterMs },
      voters: null,
      expected: ['metadata: 1, 2, 3'],
    },
    {
      title: 'D101: shrinks the group from 5 to 3 nodes as soon as two members are down',
      topology: after(spareCluster(), metadataOn(1, 2, 3, 4, 5), down(4), down(5)),
      metadata: { voters: replicasOn(1, 2, 3, 4, 5) },
      silent: { 4: 10_000, 5: 10_000 },
      expected: ['metadata: 1, 2, 3'],
    },
    {
      title:
        'D101: keeps 5 members while only one is down, because 3 would survive no more failures',
      topology: after(spareCluster(), metadataOn(1, 2, 3, 4, 5), down(5)),
      metadata: { voters: replicasOn(1, 2, 3, 4, 5) },
      silent: { 5: 10_000 },
      expected: [],
    },
    {
      title: 'keeps a lost member in a group of 3 when no node can replace it',
      topology: after(clusterOf(3, { shards: 1 }), down(2)),
      ...three,
      silent: { 2: replaceAfterMs },
      voters: null,
      expected: [],
    },
    {
      title: 'replaces no member before replaceAfterMs has passed',
      topology: spareCluster(down(2)),
      ...three,
      silent: { 2: replaceAfterMs - 1 },
      expected: [],
    },
    {
      title: 'D06: ignores downtime from before this leadership',
      topology: spareCluster(down(2)),
      ...three,
      silent: { 2: replaceAfterMs * 2 },
      leadingMs: replaceAfterMs - 1,
      expected: [],
    },
    {
      title: 'replaces a draining member, and continues the drain until it has left',
      topology: spareCluster(drain(2)),
      ...three,
      voters: null,
      expected: [
        'metadata: 1, 4, 3',
        '1 running: replicas left: 1 (shard 1), moving: 0; shard 1 waits for its leader to answer; its metadata replica is moving',
      ],
    },
    {
      title: 'replaces a draining member with the target of its drain',
      topology: spareCluster({ kind: 'drain', node: 2, to: 5, nowMs: 3_000 }),
      ...three,
      voters: null,
      expected: [
        'metadata: 1, 5, 3',
        '1 running: replicas left: 1 (shard 1), moving: 0; shard 1 waits for its leader to answer; its metadata replica is moving',
      ],
    },
    {
      title: "continues a drain while the node's replica still counts towards a quorum",
      topology: after(
        clusterOf(3, { shards: 1, replication: 1 }),
        joinOf(4),
        metadataOn(1, 4, 3),
        drain(2),
      ),
      metadata: { voters: [1, 2, 3, given] },
      metadataNodes: [1, 2, 3, 4],
      expected: ['1 running: its metadata replica is moving'],
    },
    {
      title: 'continues a drain until the group has reported its members',
      topology: after(
        clusterOf(3, { shards: 1, replication: 1 }),
        joinOf(4),
        metadataOn(1, 4, 3),
        drain(2),
      ),
      metadataNodes: [1, 2, 3, 4],
      expected: ['1 running: its metadata replica is moving'],
    },
    {
      title: 'completes a drain while the group is changing because of another node',
      topology: after(spareCluster(), metadataOn(1, 4, 3), drain(5)),
      metadata: { voters: [1, 2, 3] },
      metadataNodes: [1, 2, 3, 4],
      silent: { 4: 20_000 },
      expected: ['4 down', '1 done: the node has no replicas left: it can be removed'],
    },
    {
      title: 'adds a second member before the only one leaves',
      topology: after(handedOver, drain(1)),
      metadata: { voters: [1] },
      expected: [
        'metadata: 1, 2',
        '1 running: its metadata replica waits until the replica on node 2 votes',
      ],
    },
    {
      title: 'keeps an only member alone while its shards move, so that it needs no other node',
      topology: after(alone, drain(1)),
      metadata: { voters: [1] },
      expected: [
        'shard 1: 1 -> 2',
        '1 running: replicas left: 1 (shard 1), moving: 1; its metadata replica leaves last',
      ],
    },
    {
      title: 'lets the former only member leave once the second one votes',
      topology: pair,
      metadata: { voters: pairVoters },
      expected: ['metadata: 2', '1 running: its metadata replica is moving'],
    },
    {
      title: 'keeps both of two members while the draining one has shards that cannot move',
      topology: after(clusterOf(2, { shards: 1, replication: 2 }), drain(1)),
      metadata: { voters: [1, 2] },
      expected: [
        '1 running: replicas left: 1 (shard 1), moving: 0; no node on another host is up: add one; its metadata replica leaves last',
      ],
    },
    {
      title: 'adds a member in place of one that was forcibly removed',
      topology: spareCluster(forced),
      metadata: { voters: [1, 3] },
      voters: null,
      expected: ['metadata: 1, 3, 4'],
    },
    {
      title: 'keeps the group unchanged while repairs are paused',
      topology: spareCluster(down(2), setting('repairsMax', 0)),
      ...three,
      silent: { 2: replaceAfterMs },
      expected: [],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      expect(decided(world).map(brief)).to.deep.equal(expected);
    });

  it('shows in a drain why the change that it waits for is rejected', () => {
    const plan = new CommandPlan(situationOf({ topology: after(handedOver, drain(1)) }));
    expect(plan.tryCommand(metadataOn(2))).to.equal(false);
    for (const operation of plan.topology.operations) decideDrain(plan, operation);
    expect(plan.commands.map(brief)).to.deep.equal([
      '1 running: its metadata replica cannot move: no node of the metadata group would stay, and its data would be lost: keep one',
    ]);
  });
});
