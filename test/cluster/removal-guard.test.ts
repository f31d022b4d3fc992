import { expect } from 'chai';
import { nodeId } from '../../raft/index.js';
import { findRemovalGuard } from '../../src/cluster/removal-guard.js';
import {
  ReplicaCensus,
  type NodeAnswer,
  type ReplicaStatus,
} from '../../src/cluster/replica-census.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { after, clusterOf, firstNode, initOf, joinOf } from '../meta/clusters.js';
import { ManualClock } from '../support/manual-clock.js';
import { metadataOf, outcomeOf } from './single-metadata.js';

/** The replica of shard 1 on one node. It names the members by their nodes. */
interface Replica extends Partial<ReplicaStatus> {
  /** The nodes that vote only in the old half of a joint configuration. */
  readonly outgoing?: readonly number[];
}

interface Scene {
  readonly topology: Topology;
  readonly command: MetaCommand;
  /** The replicas of shard 1 by node. All other nodes answer that they have none. */
  readonly replicas: Readonly<Record<number, Replica>>;
  readonly dead?: readonly number[];
  /** The nodes that are connected, but do not answer. */
  readonly silent?: readonly number[];
  /** The nodes whose topology is one version behind. */
  readonly stale?: readonly number[];
}

const add = (node: number): MetaCommand => ({ kind: 'addReplica', shard: 1, node });
const drop = (node: number): MetaCommand => ({ kind: 'removeReplica', shard: 1, node });
const remove = (node: number, force = false): MetaCommand => ({
  kind: 'removeNode',
  node,
  force,
  nowMs: 1,
});
const leads = (voters: number[], fields: Replica = {}): Replica => ({
  role: 'leader',
  voters,
  ...fields,
});

/** Node 1 has the metadata, and node 4 the only replica of shard 1. */
const single = after(
  clusterOf(1, { shards: 1, replication: 1 }),
  ...[2, 3, 4, 5, 6].map((node) => joinOf(node)),
  add(4),
  drop(1),
);
const moved = after(single, add(5), drop(4));
const triple = after(single, add(2), add(3));

function buildStatus(topology: Topology, node: number, replica: Replica): ReplicaStatus {
  const { voters = [], outgoing = [] } = replica;
  const findId = (on: number): number =>
    topology.shards[0]?.replicas.find((each) => each.node === on)?.replica ?? 100 + on;
  return {
    groupId: 1,
    replicaId: findId(node),
    role: 'follower',
    term: 5,
    commitIndex: voters.length > 0 ? 50 : 0,
    voters,
    learners: [],
    voterReplicas: [...voters, ...outgoing].map(findId),
    membershipCommitted: true,
    restoring: false,
    ...replica,
  };
}

/** Returns the code and the message of the refusal, or 'accepted'. */
function judge({ topology, command, replicas, dead = [], silent = [], stale = [] }: Scene): string {
  const guard = findRemovalGuard(topology, command);
  if (guard === undefined) return 'unguarded';
  const metadata = { groupId: 0, replicaId: 1, voterReplicas: [1] };
  const answers = guard.nodes
    .filter((node) => !dead.includes(node) && !silent.includes(node))
    .map((node) => {
      const own = replicas[node];
      const groups = [
        ...(node === 1 ? [buildStatus(topology, 1, leads([1], metadata))] : []),
        ...(own === undefined ? [] : [buildStatus(topology, node, own)]),
      ];
      const mapVersion = topology.version - Number(stale.includes(node));
      return [node, { groups, mapVersion }] as const;
    });
  const refusal = guard.findRefusal(new ReplicaCensus(new Map(answers), silent.map(nodeId)));
  return refusal === undefined ? 'accepted' : `${refusal.code}: ${refusal.message}`;
}

const quarantine = {} as NonNullable<ReplicaStatus['quarantine']>;
const unconfirmed = /^KV_MOVING: node \d is still needed by shard 1 \(it may vote until a leader/;
const onlyCopy = /^KV_INVALID: node 4 may have the only complete copy of shard 1/;
const accepted = /^accepted$/;
const copying = { 4: leads([4], { learners: [5] }), 5: {} };
const healthy = { 2: leads([2, 3, 4]), 3: { voters: [2, 3, 4] }, 4: { voters: [2, 3, 4] } };
const draining = after(moved, { kind: 'drain', node: 4, nowMs: 1 });
const endDrain: MetaCommand = {
  kind: 'endOperation',
  id: 1,
  state: 'done',
  progress: '',
  nowMs: 2,
};

const rows: readonly (readonly [title: string, scene: Scene, expected: RegExp])[] = [
  [
    'D830: keeps a node that votes while its successor copies',
    { topology: moved, command: remove(4), replicas: copying },
    /^KV_MOVING: node 4 is still needed by shard 1 \(it votes until the copy to node 5 is complete\)$/,
  ],
  [
    'D830: does not end the drain of that node, and names a successor that is down',
    { topology: draining, command: endDrain, replicas: copying, dead: [5] },
    /^KV_MOVING: .* the copy to node 5, which does not answer, is complete/,
  ],
  [
    'D830: keeps a dead node whose shard has only an empty replica left',
    { topology: moved, command: remove(4), replicas: { 5: {} }, dead: [4] },
    unconfirmed,
  ],
  [
    'D830: keeps a node that still votes in a joint configuration',
    {
      topology: moved,
      command: remove(4),
      replicas: { 4: { voters: [5], outgoing: [4] }, 5: leads([5], { outgoing: [4] }) },
    },
    unconfirmed,
  ],
  [
    'D830: keeps a node whose removal from the group is not committed',
    {
      topology: moved,
      command: remove(4),
      replicas: { 5: leads([5], { membershipCommitted: false }) },
      dead: [4],
    },
    unconfirmed,
  ],
  [
    'D830: keeps a withdrawn learner, which can be promoted at any moment',
    {
      topology: triple,
      command: remove(5),
      replicas: { ...healthy, 2: leads([2, 3, 4], { learners: [5] }) },
    },
    /its replica is leaving/,
  ],
  [
    'D830: does not believe a deposed leader',
    {
      topology: triple,
      command: remove(5),
      replicas: { ...healthy, 3: { voters: [2, 3, 4, 5], term: 6 } },
      dead: [4, 5],
    },
    unconfirmed,
  ],
  [
    'D830: does not believe a leader whose topology may still list the node',
    { topology: triple, command: remove(5), replicas: { ...healthy, 5: {} }, stale: [2] },
    unconfirmed,
  ],
  [
    'removes a node that has left the group, although it has not deleted its replica yet',
    { topology: moved, command: remove(4), replicas: { 4: { voters: [4, 5] }, 5: leads([5]) } },
    accepted,
  ],
  [
    'removes a dead node that no group lists, while a minority of a shard is down',
    { topology: triple, command: remove(5), replicas: healthy, dead: [4, 5] },
    accepted,
  ],
  [
    'removes a running node without replicas, while a shard has no leader',
    { topology: single, command: remove(5), replicas: {}, dead: [4] },
    accepted,
  ],
  [
    'leaves a node that the topology lists to the rejection of the metadata group',
    { topology: single, command: remove(4), replicas: {} },
    /^unguarded$/,
  ],
  [
    'D832: spares the only voter from a forced removal',
    { topology: moved, command: remove(4, true), replicas: copying },
    onlyCopy,
  ],
  [
    'D832: spares it while the topology lists it beside a learner',
    { topology: after(single, add(5)), command: remove(4, true), replicas: copying, dead: [5] },
    onlyCopy,
  ],
  [
    'D832: spares it while it is down, and the other replica is empty',
    { topology: moved, command: remove(4, true), replicas: { 5: {} }, dead: [4] },
    onlyCopy,
  ],
  [
    'D832: spares it while the other voter waits for a snapshot',
    {
      topology: moved,
      command: remove(4, true),
      replicas: { 4: leads([4, 5]), 5: { voters: [4, 5], restoring: true } },
    },
    onlyCopy,
  ],
  [
    'D832: spares a running voter while the other one is damaged',
    {
      topology: moved,
      command: remove(4, true),
      replicas: { 4: leads([4, 5]), 5: { voters: [4, 5], quarantine } },
    },
    onlyCopy,
  ],
  [
    'D832: spares a running voter while the others are down',
    { topology: triple, command: remove(4, true), replicas: { 4: healthy[4] }, dead: [2, 3] },
    onlyCopy,
  ],
  [
    'D832: does not count a voter of long ago, of which a learner has just read',
    {
      topology: after(single, add(5)),
      command: remove(4, true),
      replicas: { 5: { voters: [2] } },
      dead: [2, 4],
    },
    onlyCopy,
  ],
  [
    'D832: spares it from the empty node that has its address',
    {
      topology: after(moved, { kind: 'setNodeState', node: 4, state: 'down', nowMs: 1 }),
      command: { ...joinOf(4, { directoryId: 'f'.repeat(32) }), kind: 'replaceNode', node: 4 },
      replicas: { 5: {} },
      dead: [4],
    },
    onlyCopy,
  ],
  [
    'D832: does not take a slow node for one that has a copy',
    { topology: moved, command: remove(4, true), replicas: {}, dead: [4], silent: [5] },
    /^KV_MOVING: node 4 may have the only complete copy of shard 1, and node 5 has not answered$/,
  ],
  [
    'forces out a dead voter while another one runs',
    { topology: triple, command: remove(4, true), replicas: { 3: healthy[3] }, dead: [2, 4] },
    accepted,
  ],
  [
    'forces out a dead node while a shard elsewhere is down',
    { topology: single, command: remove(5, true), replicas: {}, dead: [4, 5] },
    accepted,
  ],
  [
    'D833: lets the removal of the last voter wait for the copy',
    { topology: after(single, add(5)), command: drop(4), replicas: copying },
    /^KV_MOVING: shard 1 keeps this replica until one on node 5 has copied the data and votes$/,
  ],
  [
    'D833: lets the metadata group keep its only voter',
    {
      topology: after(single, { kind: 'setMetadata', nodes: [1, 2] }),
      command: { kind: 'setMetadata', nodes: [2] },
      replicas: {},
    },
    /^KV_MOVING: the metadata group keeps this replica until one on node 2/,
  ],
  [
    'withdraws a learner at once',
    { topology: after(single, add(5)), command: drop(5), replicas: copying, dead: [5] },
    accepted,
  ],
];

describe('the guard of removals', () => {
  for (const [title, scene, expected] of rows)
    it(title, () => {
      expect(judge(scene)).to.match(expected);
    });

  it('D830: checks a removal that becomes possible only through a command ahead of it in the log', async () => {
    const { metadata, host } = await metadataOf(0);
    const replace = { kind: 'replaceReplica', shard: 1, from: 1, to: 2, nowMs: 1 } as const;
    for (const command of [initOf([firstNode(1)], { shards: 1 }), joinOf(2), replace])
      await outcomeOf(metadata.run(command));
    const cancel = {
      kind: 'endOperation',
      id: 1,
      state: 'cancelled',
      progress: '',
      nowMs: 2,
    } as const;
    // No node answers the census, so nothing shows that the new replica has not become a voter.
    const both = Promise.all([metadata.run(cancel), metadata.run(remove(2))]);
    expect(await outcomeOf(both).catch((error: unknown) => error)).to.include({
      code: 'KV_MOVING',
    });
    await host.close();
  });

  it('takes a census that waits for a node behind the topology, and not for a hung or dead one', async () => {
    const clock = new ManualClock();
    const asked: number[] = [];
    const fetchStatus = (node: number): Promise<NodeAnswer> => {
      asked.push(node);
      if (node === 3) return new Promise(() => undefined);
      const isBehind = node === 2 && asked.filter((each) => each === 2).length < 3;
      return Promise.resolve({ groups: [], mapVersion: isBehind ? 6 : 7 });
    };
    const source = { clock, fetchStatus, isConnected: (node: number) => node !== 4 };
    const taking = ReplicaCensus.take([1, 2, 3, 4].map(nodeId), 7, source);
    for (let step = 0; step < 11; step++) {
      await clock.settle();
      clock.jump(100);
    }
    const census = await taking;
    expect(asked).to.deep.equal([1, 2, 3, 2, 2]);
    expect([1, 2, 3, 4].filter((node) => census.knowsTopology(node, 7))).to.deep.equal([1, 2]);
    expect(census.silentNodes).to.deep.equal([3]);
  });
});
