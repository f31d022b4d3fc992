import { expect } from 'chai';
import {
  groupId,
  nodeId,
  type GroupId,
  type ProgressStatus,
  type RaftStatus,
  type ReplicaId,
} from '../../raft/index.js';
import { LeaderTransfers } from '../../src/cluster/leaders/leader-transfers.js';
import { findShard, metadataGroup, type ReplicaRecord } from '../../src/meta/topology/topology.js';
import { after, clusterOf } from '../meta/clusters.js';
import { ManualClock } from '../support/manual-clock.js';
import { withShardCluster } from './shard-cluster.js';

/** Node 3 leads a group whose nodes have the priorities 100, 50 and 10. Its transfers never complete. */
class FakeLeader {
  readonly clock = new ManualClock();
  readonly id: GroupId;
  readonly isLeader = true;
  readonly leaderNode = nodeId(3);
  readonly disconnected = new Set<number>();
  readonly fullDisks = new Set<number>();
  /** These fields override the replication progress of node 1. */
  firstPeer: Partial<ProgressStatus> = {};
  /** The group commits one entry each millisecond, and node 1 is this far behind. */
  lagMs = 0;
  distanceMs = 0;
  topology = after(
    clusterOf(3),
    { kind: 'setPriority', node: 1, priority: 100 },
    { kind: 'setPriority', node: 3, priority: 10 },
  );
  private readonly groups = new Map<GroupId, FakeLeader>();
  readonly transfers: LeaderTransfers = new LeaderTransfers(
    {
      node: this.leaderNode,
      clock: this.clock,
      isConnected: (node) => !this.disconnected.has(node),
      isDiskFull: (node) => this.fullDisks.has(node),
    },
    this.groups,
  );
  private readonly targets: ReplicaId[] = [];

  constructor(id = metadataGroup) {
    this.id = id;
    this.groups.set(id, this);
  }

  private get replicas(): readonly ReplicaRecord[] {
    return findShard(this.topology, this.id)?.replicas ?? this.topology.metadata;
  }

  status(): RaftStatus {
    const commitIndex = this.clock.monotonicMs();
    const progress: readonly Partial<ProgressStatus>[] = this.replicas.map(({ replica, node }) => ({
      id: replica,
      recentlyActive: true,
      match: commitIndex,
      ...(node === 1 && { match: commitIndex - this.lagMs, ...this.firstPeer }),
    }));
    return { commitIndex, progress } as RaftStatus;
  }

  transferLeadership(to: ReplicaId): boolean {
    this.targets.push(to);
    return true;
  }

  /** Runs one round of transfers, and returns the node that was asked to take over. */
  async runRound(): Promise<number | undefined> {
    this.pass(1);
    const round = this.transfers.transferToBetterLeaders(this.topology);
    for (let step = 0; step < 6 + this.distanceMs / 50; step++) {
      await this.clock.settle();
      this.clock.jump(50);
    }
    await round;
    return this.findNode(this.targets.pop());
  }

  async chooseSuccessor(): Promise<number | undefined> {
    return this.findNode((await this.transfers.chooseSuccessors(this.topology)).get(this.id));
  }

  /** Disconnects the nodes for a minute, and returns the seconds until node 1 may lead again. */
  async measureWaitAfterFailure(...nodes: number[]): Promise<number> {
    this.pass(1);
    for (const node of nodes) this.disconnected.add(node);
    this.pass(60);
    this.disconnected.clear();
    let seconds = 0;
    for (; seconds < 1000 && (await this.chooseSuccessor()) !== 1; seconds++) this.pass(1);
    return seconds;
  }

  pass(seconds: number): void {
    for (let second = 0; second < seconds; second++) {
      this.clock.jump(1000);
      this.transfers.observe(this.topology);
    }
  }

  private findNode(id: ReplicaId | undefined): number | undefined {
    return this.replicas.find(({ replica }) => replica === id)?.node;
  }
}

describe('leadership transfers by priority', () => {
  it('reach a distant node, which never has the latest entry under load', async () => {
    const leader = new FakeLeader();
    leader.distanceMs = 350;
    leader.lagMs = 400;
    expect(await leader.runRound()).to.equal(1);
  });

  it('reach a distant preferred leader if all priorities are equal', async () => {
    const leader = new FakeLeader(groupId(1));
    leader.topology = clusterOf(3);
    leader.distanceMs = leader.lagMs = 150;
    expect(await leader.runRound()).to.equal(1);
  });

  const obstacles: Record<string, (leader: FakeLeader) => unknown> = {
    'lags far behind': (leader) => (leader.lagMs = 2000),
    'is a learner': (leader) => (leader.firstPeer = { learner: true }),
    'is quarantined': (leader) => (leader.firstPeer = { quarantine: 'held' }),
    'does not respond': (leader) => (leader.firstPeer = { recentlyActive: false }),
    'is disconnected': (leader) => leader.disconnected.add(1),
    'has a full disk': (leader) => leader.fullDisks.add(1),
    'is draining': (leader) =>
      (leader.topology = after(leader.topology, { kind: 'drain', node: 1, nowMs: 1 })),
  };
  for (const [name, arrange] of Object.entries(obstacles))
    it(`D650: go to the second best node if the best ${name}`, async () => {
      const leader = new FakeLeader();
      arrange(leader);
      expect(await leader.runRound()).to.equal(2);
    });

  it('D651: wait longer after each failure of a node, until it has worked for half an hour', async () => {
    const leader = new FakeLeader();
    for (const seconds of [5, 20, 80, 320, 600, 600])
      expect(await leader.measureWaitAfterFailure(1)).to.equal(seconds);
    leader.pass(1800);
    expect(await leader.measureWaitAfterFailure(1)).to.equal(5);
  });

  it('do not wait after this node was cut off itself', async () => {
    expect(await new FakeLeader().measureWaitAfterFailure(1, 2)).to.equal(0);
  });

  it('D651: are rarely repeated if they fail, until the priority of the node changes', async () => {
    const leader = new FakeLeader();
    let attempts = 0;
    for (let round = 0; round < 60; round++) if ((await leader.runRound()) === 1) attempts++;
    expect(attempts).to.equal(3);
    leader.topology = after(leader.topology, { kind: 'setPriority', node: 1, priority: 99 });
    expect(await leader.runRound()).to.equal(1);
  });

  it('move the leader of an idle shard to the best running node, and then leave it there', () =>
    withShardCluster({ quietTicks: 20 }, async (cluster) => {
      const [worst = 0, middle = 0, best = 0] = cluster.replicas.map(({ node }) => node);
      const waitForLeader = (node: number): Promise<void> =>
        cluster.until(
          `node ${node} leads an idle group`,
          () => cluster.leader?.id === node && cluster.leader.shard?.group.status().quiet === true,
        );
      await waitForLeader(worst);
      cluster.change({ kind: 'setPriority', node: worst, priority: 0 });
      cluster.change({ kind: 'setPriority', node: best, priority: 100 });
      await waitForLeader(best);
      cluster.node(best).kill();
      await cluster.until('the second best leads', () => cluster.leader?.id === middle);
      await cluster.node(best).start();
      await waitForLeader(best);
      const term = cluster.leader?.shard?.group.term;
      await cluster.tick(700);
      expect(cluster.leader?.shard?.group.term).to.equal(term);
    }));
});
