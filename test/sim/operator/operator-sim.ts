/**
 * Simulates a hasty operator on whole nodes, while copies are slow and nodes crash. A node loses its disk
 * at the moment at which the cluster calls it removed. No command is forced, so no acknowledged write may be
 * lost, and every group must have a leader once the faults end. Each operation must then end, or name an
 * obstacle whose removal lets it end.
 */
import { isVoter, type GroupId, type Member } from '../../../raft/index.js';
import { Driver } from '../../../src/group/driver.js';
import {
  emptyTopology,
  findNode,
  type OperationRecord,
} from '../../../src/meta/topology/topology.js';
import { Coverage } from '../coverage.js';
import type { NodeOperator } from '../node/node-operator.js';
import { runPlan, type NodeRunOptions, type Script } from '../node/node-sim.js';
import { listGroups } from '../node/repairs.js';
import type { NodeWorld, SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { CommittedVoters } from './committed-voters.js';
import { HastyOperator } from './hasty-operator.js';
import { drawOperatorPlan, operatorCovered, type OperatorCovered } from './operator-plan.js';

/** Without faults, some operation makes progress within this time, unless all name an obstacle. */
const standstillMsMax = 30_000;
/** The controller needs this long to notice a new node, and to update the progress of operations. */
const noticeMs = 3000;
/** No group has more replicas than this, so no drain can need more new nodes. */
const addedNodesMax = 7;
/** The only obstacle that can remain without faults is that no node can take a replica. */
const lackOfNodes = /node on another host/;

export const operatorKind = {
  name: 'operator',
  seconds: 20,
  coverageSeedsMin: 100,
  covered: [...operatorCovered, 'write ok', 'restart', 'snapshot installed', 'members changed'],
  rare: [],
  run: async (options: NodeRunOptions) => {
    const coverage = new Coverage(operatorCovered);
    const result = await runPlan(
      drawOperatorPlan(options.seed),
      options,
      (world, admin) => new OperatorScript(world, admin, coverage, options.seconds),
    );
    return { ...result, coverage: { ...result.coverage, ...coverage.counts } };
  },
};

class OperatorScript implements Script {
  private readonly world: NodeWorld;
  private readonly admin: NodeOperator;
  private readonly coverage: Coverage<OperatorCovered>;
  private readonly stormMs: number;
  private readonly random: SimRandom;
  private readonly voters = new CommittedVoters();
  private readonly operator: HastyOperator;
  /** The ids of the replicas that a leader has had as learners, and has not promoted yet. */
  private readonly learners = new Set<number>();
  /** The probability that a promotion is disturbed. */
  private readonly disturbChance: number;
  /** The newest topology that any node has had, even if that node is down now. */
  private topology = emptyTopology;

  constructor(
    world: NodeWorld,
    admin: NodeOperator,
    coverage: Coverage<OperatorCovered>,
    seconds: number,
  ) {
    this.world = world;
    this.admin = admin;
    this.coverage = coverage;
    this.stormMs = seconds * 1000;
    this.random = new SimRandom(world.plan.seed ^ 0x4a57e);
    this.operator = new HastyOperator(world, admin, this.voters, coverage, this.random.split());
    this.disturbChance = this.random.pick([0.1, 0.4, 0.8]) ?? 0;
  }

  async play(): Promise<void> {
    const { admin, random } = this;
    const { timeline } = this.world;
    const endMs = timeline.now + this.stormMs;
    const thinkMsMax = random.pick([1000, 2000, 4000]) ?? 0;
    // The balancer then moves replicas too.
    if (random.chance(0.3))
      await admin.change({ kind: 'setSetting', name: 'spreadAfterMs', value: 1000 });
    while (timeline.now < endMs) {
      await admin.pause(random.between(0, thinkMsMax));
      this.operator.startRandomTask();
    }
  }

  afterEventAt(node: SimNode): void {
    const known = node.port?.components.view.topology ?? emptyTopology;
    const isNewer = known.version > this.topology.version;
    if (isNewer) this.topology = known;
    this.voters.observe(node);
    this.voters.check(this.world.nodes, this.topology);
    if (this.world.isStormy) this.watchPromotions(node);
    if (isNewer) this.deleteRemovedDisks();
  }

  /** Requires every operation to end, and adds the nodes for which the drains say that they wait. */
  async settle(): Promise<void> {
    await this.operator.finishTasks();
    await this.admin.insist({ kind: 'setSetting', name: 'spreadMax', value: 0 });
    for (let added = 0; ; added++) {
      await this.admin.pause(noticeMs);
      const blocked = await this.waitForOperations();
      if (blocked.length === 0) return;
      if (added === addedNodesMax)
        throw new Error(`${added} new nodes have not helped: ${describeOperations(blocked)}`);
      await this.operator.addNode();
      this.coverage.count('obstacle removed');
    }
  }

  private deleteRemovedDisks(): void {
    for (const node of this.world.nodes) {
      if (node.isDestroyed || findNode(this.topology, node.id)?.state !== 'removed') continue;
      this.world.trace.line(`operator: deletes the disk of node ${node.id}`);
      this.coverage.count('disk deleted');
      node.destroy();
    }
  }

  /** Waits until all operations that still run name an obstacle, and returns those. */
  private async waitForOperations(): Promise<readonly OperationRecord[]> {
    const { timeline } = this.world;
    let last = { progress: '', sinceMs: timeline.now };
    for (;;) {
      const running = this.topology.operations.filter(({ state }) => state === 'running');
      if (running.every((each) => lackOfNodes.test(each.progress))) return running;
      const progress = describeOperations(running);
      if (progress !== last.progress) last = { progress, sinceMs: timeline.now };
      else if (timeline.now > last.sinceMs + standstillMsMax)
        throw new Error(`no end and no obstacle: ${progress}`);
      await this.admin.pause(200);
    }
  }

  /** Notices a promotion on the leader, before any other replica knows of it. */
  private watchPromotions(leader: SimNode): void {
    for (const group of listGroups(leader)) {
      if (!(group instanceof Driver) || !group.isLeader) continue;
      const { membership } = group.membership;
      for (const member of membership.members) {
        if (!isVoter(membership, member.id)) this.learners.add(member.id);
        else if (this.learners.delete(member.id) && this.random.chance(this.disturbChance))
          this.disturbPromotion(leader, group.id, member);
      }
    }
  }

  /** Keeps the news of its promotion from a learner for a while, and withdraws it meanwhile. */
  private disturbPromotion(leader: SimNode, group: GroupId, learner: Member): void {
    const { links, timeline, trace, nodes } = this.world;
    trace.line(`fault: replica ${learner.id} on node ${learner.node} misses its promotion`);
    this.coverage.count('promotion disturbed');
    if (this.random.chance(0.5)) nodes.find(({ id }) => id === learner.node)?.crash('kill');
    links.cut(leader.place, learner.node);
    timeline.after(this.random.between(100, 4000), () => links.mend(leader.place, learner.node));
    this.operator.withdraw(group, learner);
  }
}

function describeOperations(operations: readonly OperationRecord[]): string {
  return operations.map(({ id, what, progress }) => `${id} (${what}): ${progress}`).join('; ');
}
