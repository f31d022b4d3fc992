import { expect } from 'chai';
import {
  groupId,
  nodeId,
  noReplica,
  type GroupId,
  type ProgressStatus,
  type RaftStatus,
  type ReplicaId,
} from '../../raft/index.js';
import { LeaderTransfers } from '../../src/cluster/leaders/leader-transfers.js';
import { stalledMsMax, type AppliedReplica } from '../../src/cluster/leaders/successors.js';
import { silentLog } from '../../src/observe/log.js';
import { unavailableError } from '../../src/runtime/errors.js';
import { findShard, metadataGroup, type ReplicaRecord } from '../../src/meta/topology/topology.js';
import { tickMs } from '../group/cluster.js';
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
  /** The entries that each node has stored but not applied. The default is none. */
  readonly unapplied = new Map<number, number>();
  /** How each node fails to send its status. */
  readonly statusFaults = new Map<number, 'refuses' | 'hangs'>();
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
      log: silentLog,
      fetchReplicas: (node) => this.reportReplicas(node),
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
    return {
      commitIndex,
      appliedIndex: commitIndex,
      progress,
      transferTo: noReplica,
    } as RaftStatus;
  }

  private reportReplicas(node: number): Promise<readonly AppliedReplica[]> {
    const fault = this.statusFaults.get(node);
    if (fault === 'refuses') return Promise.reject(unavailableError('refused'));
    if (fault === 'hangs') return new Promise(() => undefined);
    const replicaId = this.replicas.find((each) => each.node === node)?.replica ?? 0;
    const appliedIndex = this.clock.monotonicMs() - (this.unapplied.get(node) ?? 0);
    return Promise.resolve([{ groupId: this.id, replicaId, appliedIndex, restoring: false }]);
  }

  transferLeadership(to: ReplicaId): boolean {
    this.targets.push(to);
    return true;
  }

  /** Runs one round of transfers, and returns the node that was asked to take over. */
  async runRound(): Promise<number | undefined> {
    this.pass(1);
    await this.finish(this.transfers.transferToBetterLeaders(this.topology));
    return this.findNode(this.targets.pop());
  }

  /** Tries once to hand over to one of these nodes, as a leader does that must leave its group. */
  async handOver(...nodes: number[]): Promise<number | undefined> {
    this.pass(1);
    const candidates = nodes.flatMap((id) => this.replicas.filter(({ node }) => node === id));
    await this.finish(this.transfers.handOver(this, candidates));
    return this.findNode(this.targets.pop());
  }

  async chooseSuccessor(): Promise<number | undefined> {
    const successors = await this.finish(this.transfers.chooseSuccessors(this.topology));
    return this.findNode(successors.get(this.id));
  }

  /** Lets time pass until `work` has ended. */
  private async finish<T>(work: Promise<T>): Promise<T> {
    const ended = work.then(() => true);
    while (!(await Promise.race([ended, this.clock.settle().then(() => false)])))
      this.clock.jump(50);
    return work;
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
    'has stored its log, but not applied it': (leader) => leader.unapplied.set(1, 20_000),
    'refuses to send its status': (leader) => leader.statusFaults.set(1, 'refuses'),
    'never sends its status': (leader) => leader.statusFaults.set(1, 'hangs'),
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

describe('a successor that has stored the log', () => {
  function createLeader(unapplied: Readonly<Record<number, number>>): FakeLeader {
    const leader = new FakeLeader(groupId(1));
    leader.topology = clusterOf(3);
    for (const [node, entries] of Object.entries(unapplied))
      leader.unapplied.set(Number(node), entries);
    return leader;
  }

  /** Returns the first target of repeated hand-overs, and how long it took. */
  async function repeatHandOver(
    leader: FakeLeader,
    beforeAttempt: () => unknown = () => undefined,
  ): Promise<{ readonly to: number | undefined; readonly elapsedMs: number }> {
    let to: number | undefined;
    for (let attempt = 0; attempt < 200 && to === undefined; attempt++) {
      beforeAttempt();
      to = await leader.handOver(1, 2);
    }
    return { to, elapsedMs: leader.clock.monotonicMs() };
  }

  it('D853: becomes the preferred leader only once it has nearly applied it, although writes continue', async () => {
    const leader = createLeader({ 1: 20_000 });
    for (let round = 0; round < 40; round++) expect(await leader.runRound()).to.equal(undefined);
    leader.unapplied.set(1, 300);
    expect(await leader.runRound()).to.equal(1);
  });

  it('D853: is passed over by a leaving or stopping leader if another has applied it', async () => {
    const leader = createLeader({ 1: 20_000 });
    expect(await leader.handOver(1, 2)).to.equal(2);
    expect(await leader.chooseSuccessor()).to.equal(2);
  });

  it('takes over from a stopping leader at once if it has the smallest backlog', async () => {
    expect(await createLeader({ 1: 20_000, 2: 9000 }).chooseSuccessor()).to.equal(2);
  });

  it('D853: is awaited by a leaving leader for as long as its backlog shrinks', async () => {
    const leader = createLeader({ 2: 900_000 });
    let backlog = 100_000;
    const { to, elapsedMs } = await repeatHandOver(leader, () =>
      leader.unapplied.set(1, (backlog -= 1000)),
    );
    expect([to, backlog]).to.deep.equal([1, 0]);
    expect(elapsedMs).to.be.above(3 * stalledMsMax);
  });

  it('D854: takes over from a leaving leader in the end, even if it never catches up', async () => {
    const { to, elapsedMs } = await repeatHandOver(createLeader({ 1: 20_000, 2: 9000 }));
    expect(to).to.equal(2);
    expect(elapsedMs).to.be.within(stalledMsMax, 2 * stalledMsMax);
  });

  it('D854: takes over from a leaving leader in the end, even if no status arrives', async () => {
    const leader = createLeader({});
    leader.statusFaults.set(1, 'hangs').set(2, 'refuses');
    expect((await repeatHandOver(leader)).to).to.equal(1);
  });

  it('gets the full time to catch up again in a later hand-over', async () => {
    const leader = createLeader({ 1: 20_000 });
    expect(await leader.handOver(1)).to.equal(undefined);
    leader.pass(600);
    expect(await leader.handOver(1)).to.equal(undefined);
  });

  it('D853: replaces a removed leader only once its engine has written the entries', () =>
    withShardCluster({ replicas: 2 }, async (cluster) => {
      const [old, next] = cluster.replicas.map(({ node }) => cluster.node(node));
      if (old === undefined || next === undefined) throw new Error('two replicas are needed');
      await cluster.until('the preferred node leads', () => cluster.leader === old);
      const write = next.engine.write.bind(next.engine);
      const held: (() => void)[] = [];
      next.engine.write = (...batch) =>
        new Promise<void>((resolve) => held.push(resolve)).then(() => write(...batch));
      await cluster.write(20);
      const term = old.shard?.group.term;
      cluster.change({ kind: 'removeReplica', shard: 1, node: old.id });
      await cluster.tick(5000 / tickMs);
      expect([cluster.leader?.id, old.shard?.group.term]).to.deep.equal([old.id, term]);
      next.engine.write = write;
      for (const release of held) release();
      for (let n = 0; n < 2000 && cluster.leader !== next; n++) await cluster.write(1);
      expect(cluster.leader?.id).to.equal(next.id);
    }));
});
