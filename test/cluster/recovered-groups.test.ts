import { expect } from 'chai';
import {
  groupId,
  createMembership,
  newGroupState,
  nodeId,
  RawNode,
  replicaId,
  type Member,
  type Membership,
  type RaftStatus,
} from '../../raft/index.js';
import { RecoveryReporter } from '../../src/cluster/recovery-reporter.js';
import { KvError } from '../../src/runtime/errors.js';
import type { HostedGroup } from '../../src/group/host.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../src/meta/commands/schema.js';
import { findShard, type Topology } from '../../src/meta/topology/topology.js';
import { quickRaft } from '../group/cluster.js';
import { ManualClock } from '../support/manual-clock.js';
import { clusterOf, firstNode, initOf, joinOf } from '../meta/clusters.js';
import { metadataOf, outcomeOf } from './single-metadata.js';

const clock = new ManualClock();

describe('D07: the metadata group after a forced recovery from the loss of its majority', () => {
  it('D01: rejects joins until it has skipped the ids that the lost majority may have issued', async () => {
    const { metadata, host } = await metadataOf(5);
    const metadataMembers = [{ replica: 1, node: 1 }];
    const init = initOf([firstNode(1)], { metadata: metadataMembers, replication: 1 });
    await outcomeOf(metadata.run(init));
    const refusal = await outcomeOf(metadata.run(joinOf(2))).catch((error: unknown) => error);
    expect(refusal).to.be.instanceOf(KvError);
    expect(refusal).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
    await outcomeOf(
      metadata.run({ kind: 'recoverGroup', group: 0, generation: 5, members: metadataMembers }),
    );
    const { issued } = await outcomeOf(metadata.run(joinOf(2)));
    expect(issued.node).to.be.greaterThan(1_000_000);
    await host.close();
  });
});

describe('the leader of the metadata group', () => {
  it('answers a retried request with its original result', async () => {
    const { metadata, host } = await metadataOf(0);
    const init = { metadata: [{ replica: 1, node: 1 }], replication: 1 };
    await outcomeOf(metadata.run(initOf([firstNode(1)], init)));
    const slots = [{ first: 0, last: 9 }];
    const start = { kind: 'startMigrations', moves: [{ slots, source: 1, target: 2 }] } as const;
    const { version, ...first } = await outcomeOf(metadata.run({ ...start, nowMs: 1 }));
    const again = await outcomeOf(metadata.run({ ...start, nowMs: 2 }, version - 1));
    expect(again).to.deep.equal({ ...first, version, changed: false });
    const future = metadata.run({ ...start, nowMs: 2 }, version + 1);
    const refusal = await outcomeOf(future).catch((error: unknown) => error);
    expect(refusal).to.include({ code: 'KV_INVALID' });
    await host.close();
  });
});

// Tests of recovered shards follow.

const shard = groupId(1);

function memberOn(node: number, replica = node): Member {
  return { id: replicaId(replica), node: nodeId(node) };
}

/**
 * Returns the topology after the leader of a recovered shard (replica 1 on node 1) has reported its
 * members.
 */
function topologyAfter(
  topology: Topology,
  membership: Membership,
  fields: Partial<RaftStatus> = {},
): Topology {
  let now = topology;
  const core = new RawNode(
    { ...quickRaft, id: replicaId(1), seed: 1, silentTicks: 0 },
    newGroupState(membership),
  );
  const status: RaftStatus = {
    ...core.status(),
    commitIndex: 9,
    membership: { index: 7, membership },
    ...fields,
  };
  const group: Pick<HostedGroup, 'id' | 'isLeader' | 'generation' | 'status'> = {
    id: shard,
    isLeader: true,
    generation: 5,
    status: () => status,
  };
  const recovered = new RecoveryReporter({
    clock,
    log: () => undefined,
    host: { allGroups: () => [group] },
    view: { topology },
    getClosure: () => undefined,
    run: (text) => {
      const command = parseMetaCommand(JSON.parse(text), 0);
      now = applyCommand(now, { command }).topology;
      return Promise.resolve();
    },
  });
  clock.jump(1000);
  recovered.close();
  return now;
}

function replicasIn(topology: Topology): readonly number[] {
  return (findShard(topology, shard)?.replicas ?? []).map(({ replica }) => replica);
}

describe('D07: the member list that a shard reports after a forced recovery from the loss of its majority', () => {
  const topology = clusterOf(4, { shards: 1 });

  it('includes all committed members, even those added since the recovery', () => {
    const members = [memberOn(1), memberOn(2, 1_000_010), memberOn(4, 1_000_011)];
    const told = topologyAfter(topology, createMembership(members));
    expect(replicasIn(told)).to.have.members([1, 1_000_010, 1_000_011]);
    expect(replicasIn(told)[0]).to.equal(1);
    expect(told.next.replica).to.equal(1_000_012);
  });

  it('is not reported during a membership change', () => {
    const membership = createMembership([memberOn(1), memberOn(2, 10)]);
    const pending = topologyAfter(topology, membership, { commitIndex: 6 });
    expect(pending).to.equal(topology);
    const joint = { ...membership, outgoing: [replicaId(1)] };
    expect(topologyAfter(topology, joint)).to.equal(topology);
  });

  it('has only one of the two replicas of a replacement: the new one if it is a voter, otherwise the old one', () => {
    const voters = [memberOn(1), memberOn(2), memberOn(3), memberOn(4, 10)];
    expect(replicasIn(topologyAfter(topology, createMembership(voters)))).to.deep.equal([1, 10, 3]);
    const building = createMembership(voters.slice(0, 3), voters.slice(3));
    expect(replicasIn(topologyAfter(topology, building))).to.deep.equal([1, 3, 2]);
  });

  it('omits a member whose node the metadata group no longer knows', () => {
    const members = [memberOn(1), memberOn(99, 20)];
    expect(replicasIn(topologyAfter(topology, createMembership(members)))).to.deep.equal([1]);
  });
});
