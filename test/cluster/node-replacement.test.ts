import { expect } from 'chai';
import { admitNode, describeRemoval, type NodeReport } from '../../src/cluster/node-replacement.js';
import { describeRebuild } from '../../src/cluster/node-replacement.js';
import { invalid, KvError } from '../../src/runtime/errors.js';
import { nodesMax } from '../../src/meta/commands/node-commands.js';
import { parseMetaCommand, type CommandOf } from '../../src/meta/commands/schema.js';
import { findNode, type Topology } from '../../src/meta/topology/topology.js';
import { after, apply, clusterOf, directoryOf, joinOf, reasonOf } from '../meta/clusters.js';
import { decided, brief, down, drain, up } from './controller/decision-cases.js';

type Replace = CommandOf<'replaceNode'>;

/** The command for an empty directory at the addresses that node 3 had first. */
function replaceOf(node: number, fields: Partial<Replace> = {}): Replace {
  return {
    ...joinOf(3),
    kind: 'replaceNode',
    node,
    directoryId: directoryOf(1000 + node),
    ...fields,
  };
}

const three = clusterOf(3, { shards: 2, level: 8 });
const wiped = after(three, down(3));

describe('the metadata command replaceNode', () => {
  it('D99: removes the old node with its replicas, and gives the new node another id', () => {
    const { topology, result } = apply(wiped, replaceOf(3));
    expect(result).to.deep.include({ issued: { node: 4 } });
    expect(topology.nodes.map(({ state }) => state)).to.deep.equal(['up', 'up', 'removed', 'up']);
    for (const replicas of [topology.metadata, ...topology.shards.map((each) => each.replicas)])
      expect(replicas.map(({ node }) => node)).to.have.members([1, 2]);
    expect(topology.operations.at(-1)?.progress).to.equal('replaced by node 4');
    expect(describeRemoval(topology, 3)).to.contain('delete its data directory');
    expect(describeRemoval(topology, 4)).to.equal(undefined);
  });

  it('D99: lets the controller add replicas at once, but only after the old voter has left', () => {
    const topology = after(wiped, replaceOf(3));
    const metadata = { voters: [1, 2] };
    expect(decided({ topology, metadata }).map(brief)).to.deep.equal([
      'shard 1: + 4',
      'shard 2: + 4',
      'metadata: 1, 2, 4',
    ]);
    const voters = wiped.shards[0]?.replicas.map(({ replica }) => replica) ?? [];
    const before = { topology, voters, metadata: { voters: [1, 2, 3] } };
    expect(decided(before).map(brief)).to.deep.equal(['shard 2: + 4']);
  });

  it('keeps the new node from being ready until it votes in every shard that lost a replica', () => {
    const empty = after(wiped, replaceOf(3));
    const half = after(empty, { kind: 'addReplica', shard: 1, node: 4 });
    const full = after(half, { kind: 'addReplica', shard: 2, node: 4 });
    expect(describeRebuild(wiped, 4, () => false)).to.contain('no topology that lists it');
    expect(describeRebuild(empty, 4, () => false)).to.contain('2 of 2 shards');
    expect(describeRebuild(half, 4, () => true)).to.contain('1 of 2 shards');
    expect(describeRebuild(full, 4, (shard) => shard === 1)).to.contain('1 of 2 shards');
    expect(describeRebuild(full, 4, () => true)).to.equal(undefined);
    expect(describeRebuild(after(empty, joinOf(5)), 5, () => false)).to.equal(undefined);
  });

  it('D99: returns the same id when it is repeated, and never revives a replaced directory', () => {
    const once = after(wiped, replaceOf(3));
    expect(apply(once, replaceOf(3)).result).to.deep.include({
      changed: false,
      issued: { node: 4 },
    });
    const twice = after(once, down(4), replaceOf(4));
    expect(findNode(twice, 5)?.peerAddress).to.equal('node-3:7401');
    expect(reasonOf(apply(twice, replaceOf(3)).result)).to.equal('nodeRemoved');
  });

  it('keeps the weight, the priority and the labels, except those that the new node sets', () => {
    const labelled = after(
      wiped,
      { kind: 'setWeight', node: 3, weight: 7 },
      { kind: 'setPriority', node: 3, priority: 0 },
      { kind: 'setLabels', node: 3, labels: { host: 'c', zone: 'z' } },
      replaceOf(3, { labels: { host: 'd' } }),
    );
    expect(findNode(labelled, 4)).to.deep.include({
      weight: 7,
      priority: 0,
      labels: { host: 'd', zone: 'z' },
    });
  });

  it('succeeds in a cluster that has the maximum number of nodes', () => {
    const joins = Array.from({ length: nodesMax - 3 }, (_, n) => joinOf(n + 4));
    const { result } = apply(after(wiped, ...joins), replaceOf(3));
    expect(result).to.deep.include({ issued: { node: nodesMax + 1 } });
  });

  const lone = after(clusterOf(3, { shards: 3, replication: 1 }), down(3));
  const rejections: readonly [string, Topology, Replace, string][] = [
    ['D100: the old node is up again', after(wiped, up(3, 4000)), replaceOf(3), 'nodeNotDown'],
    ['it has the only replica of a shard', lone, replaceOf(3), 'lastReplica'],
    ['it has another address', wiped, replaceOf(3, { peerAddress: 'x:1' }), 'badAddress'],
    ['an address is taken', wiped, replaceOf(3, { clientAddress: 'node-1:7400' }), 'addressTaken'],
    ['a label is invalid', wiped, replaceOf(3, { labels: { A: 'b' } }), 'badLabels'],
  ];
  for (const [title, topology, command, reason] of rejections)
    it(`${title}: changes nothing`, () => {
      const applied = apply(topology, command);
      expect(reasonOf(applied.result)).to.equal(reason);
      expect(applied.topology).to.equal(topology);
    });
});

interface Situation {
  readonly topology?: Topology;
  /** The leader's topology, if it is newer than that of the node that serves the Join. */
  readonly newer?: Topology;
  readonly answering?: readonly number[];
  readonly leader?: number;
  /** The nodes with a voter of shard 2. */
  readonly voters?: readonly number[];
  readonly isConnected?: boolean;
  readonly quarantinedGroup?: number;
  readonly joining?: Partial<Replace>;
}

/** Lets an empty node join at the addresses of node 3, and describes the answer. */
async function admit(situation: Situation): Promise<string> {
  const { topology = wiped, newer = topology, answering = [1, 2], leader = 1 } = situation;
  const { voters = [1, 2, 3], isConnected = false } = situation;
  const reportOf = (nodeId: number): NodeReport => ({
    nodeId,
    clusterId: topology.clusterId,
    peers: [{ nodeId: 3, connected: isConnected }],
    groups: [0, 1, 2].map((groupId) => ({
      groupId,
      term: 1,
      role: nodeId === leader ? 'leader' : 'follower',
      voters: groupId === 2 ? [...voters] : [1, 2, 3],
      ...(groupId === situation.quarantinedGroup && {
        quarantine: { reason: 'damaged', sinceMs: 1, wasLeader: false, rebuildRequested: false },
      }),
    })),
  });
  const { kind: _kind, node: _node, nowMs, ...joining } = replaceOf(3, situation.joining);
  try {
    const id = await admitNode(joining, {
      topology,
      fetchStatus: (address) => {
        const id = answering.find((each) => address === `node-${each}:7400`);
        return id === undefined
          ? Promise.reject(new Error('refused'))
          : Promise.resolve(reportOf(id));
      },
      submit: (command) => {
        const { result } = apply(newer, parseMetaCommand(command, nowMs));
        return result.kind === 'done'
          ? Promise.resolve(result.issued.node ?? 0)
          : Promise.reject(invalid(result.message));
      },
    });
    return `node ${id}`;
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    return `${error.code} ${error.message}`;
  }
}

describe('an empty node that joins at the address of a member', () => {
  const draining = after(three, drain(3));
  const replaced = after(wiped, replaceOf(3));
  const rows: readonly [string, Situation, RegExp][] = [
    ['replaces a member that is down', {}, /^node 4$/],
    [
      'D643: waits if the other replicas of a shard are quarantined',
      { quarantinedGroup: 2 },
      /^KV_UNAVAILABLE .*the only intact copy of shard 2/,
    ],
    ['replaces a draining member that is gone', { topology: draining }, /^node 4$/],
    ['gets the same id after a lost reply', { topology: replaced }, /^node 4$/],
    ['gets the same id from a node with a stale topology', { newer: replaced }, /^node 4$/],
    ['waits until the member is down', { topology: three }, /^KV_UNAVAILABLE .*not count as down/],
    [
      'waits during the election that follows the loss, without advising a recovery',
      { topology: three, leader: 0 },
      /^KV_UNAVAILABLE .*not count as down/,
    ],
    [
      'D100: waits while another node is connected to the member',
      { topology: draining, isConnected: true },
      /^KV_UNAVAILABLE .*not count as down/,
    ],
    [
      'waits if the member has come back meanwhile',
      { newer: after(wiped, up(3, 4000)) },
      /^KV_UNAVAILABLE .*node 3 is up/,
    ],
    [
      'D100: is rejected if the member still answers',
      { answering: [1, 2, 3] },
      /^KV_INVALID node-3:7401 is the address of node 3, which is running/,
    ],
    [
      'D100: waits and names the recovery if the metadata group has no quorum',
      { topology: three, answering: [1], leader: 0 },
      /^KV_UNAVAILABLE .*the metadata group has no quorum .*from 2, 3.*`quorate recover`/,
    ],
    [
      'D100: waits if a shard needs the member because its third replica does not vote yet',
      { voters: [1, 3] },
      /^KV_UNAVAILABLE .*shard 2 has no quorum .*`quorate recover`/,
    ],
    ['D100: waits while a group has no leader', { leader: 0 }, /^KV_UNAVAILABLE .*has no leader/],
    ['is rejected with an invalid weight', { joining: { weight: 0 } }, /^KV_INVALID weight/],
    [
      'is rejected if only its client address is known',
      { joining: { peerAddress: 'x:1' } },
      /^KV_INVALID node-3:7400 is the address of node 3/,
    ],
  ];
  for (const [title, situation, expected] of rows)
    it(title, async () => {
      expect(await admit(situation)).to.match(expected);
    });
});
