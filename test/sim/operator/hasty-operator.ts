/**
 * An operator who sends random admin commands without `force`, and waits for nothing that the commands
 * do not wait for. A refusal is an answer like any other. For example, the operator adds a replica,
 * removes the old one, and decommissions its node, all while the new replica is still copying.
 */
import type { GroupId, Member, NodeId } from '../../../raft/index.js';
import { findRunningDrain } from '../../../src/meta/commands/operations.js';
import {
  findNode,
  findRunningReplacement,
  metadataGroup,
  type NodeState,
  type ReplicaRecord,
} from '../../../src/meta/topology/topology.js';
import type { Coverage } from '../coverage.js';
import type { NodeOperator } from '../node/node-operator.js';
import type { NodeWorld } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import type { CommittedVoters } from './committed-voters.js';
import type { commandKinds, OperatorCovered } from './operator-plan.js';

interface Command {
  readonly kind: (typeof commandKinds)[number];
  readonly [field: string]: unknown;
}

/** The operator adds no node to a cluster of this size, except to remove an obstacle. */
const nodesMax = 6;
/** The CLI asks for the progress of a drain at this interval. */
const pollIntervalMs = 500;
/** A command without an answer is sent this many times, as the client library repeats it too. */
const attemptsMax = 3;

export class HastyOperator {
  private readonly world: NodeWorld;
  private readonly admin: NodeOperator;
  private readonly voters: CommittedVoters;
  private readonly coverage: Coverage<OperatorCovered>;
  private readonly random: SimRandom;
  private readonly tasks = new Set<Promise<unknown>>();

  constructor(
    world: NodeWorld,
    admin: NodeOperator,
    voters: CommittedVoters,
    coverage: Coverage<OperatorCovered>,
    random: SimRandom,
  ) {
    this.world = world;
    this.admin = admin;
    this.voters = voters;
    this.coverage = coverage;
    this.random = random;
  }

  /** Starts a random task, which runs beside the earlier ones, as in a terminal of its own. */
  startRandomTask(): void {
    const { random } = this;
    const { shards, operations } = this.admin.topology;
    const { id: shard, replicas = [] } = random.pick(shards) ?? {};
    const from = random.pick(replicas)?.node;
    const node = random.pick(this.listNodes('up', 'suspect', 'down', 'draining'));
    // No topology is known while all nodes are down.
    if (from === undefined || node === undefined) return;
    // Without a suitable node or operation, the command names another, and is usually refused.
    const to = this.pickNodeOutside(replicas) ?? node;
    const draining = random.pick(this.listNodes('draining')) ?? node;
    const running = random.pick(operations.filter(({ state }) => state === 'running'))?.id ?? 0;
    const task = random.weighted<() => Promise<unknown>>([
      [() => this.send({ kind: 'addReplica', shard, node: to }), 3],
      [() => this.send({ kind: 'removeReplica', shard, node: from }), 2],
      [() => this.send({ kind: 'replaceReplica', shard, from, to }), 2],
      [() => this.setMetadata(), 1],
      [() => this.send({ kind: 'drain', node, ...(random.chance(0.3) && { to }) }), 1],
      [() => this.send({ kind: 'undrain', node: draining }), 3],
      [() => this.remove(draining), 1],
      [() => this.decommission(node), 1],
      [() => this.retireByHand(from), 3],
      [() => this.cancel(running), 1],
      [() => this.addNode(), this.countNodes() < nodesMax ? 3 : 0],
    ]);
    this.start(task());
  }

  /** Takes back a new replica, with one of the commands that can do so. */
  withdraw(group: GroupId, { node }: Member): void {
    const { topology } = this.admin;
    const replacement = findRunningReplacement(topology, group);
    const move =
      replacement && topology.operations.find((each) => each.replacement === replacement);
    if (this.random.chance(0.2)) this.start(this.decommission(node));
    else if (group === metadataGroup) this.start(this.leaveMetadata(node));
    else if (move !== undefined) this.start(this.cancel(move.id));
    else this.start(this.send({ kind: 'removeReplica', shard: group, node }));
  }

  /** Resolves when the tasks that were started have ended. */
  async finishTasks(): Promise<void> {
    await Promise.all(this.tasks);
  }

  /** Starts a new node, unless one is still joining. The simulator needs their ids in that order. */
  async addNode(): Promise<void> {
    const { world } = this;
    if (world.nodes.every(({ id }) => id > 0)) {
      world.join();
      this.coverage.count('node added');
    }
    while (world.nodes.some(({ id }) => id === 0)) await this.admin.pause(pollIntervalMs);
  }

  /** Moves each replica of a node with two commands instead of a drain, and then removes the node. */
  private async retireByHand(node: NodeId): Promise<void> {
    for (const { id: shard, replicas } of this.admin.topology.shards) {
      if (!replicas.some((each) => each.node === node)) continue;
      const to = this.pickNodeOutside(replicas);
      if (to !== undefined) await this.send({ kind: 'addReplica', shard, node: to });
      await this.send({ kind: 'removeReplica', shard, node });
    }
    if (this.random.chance(0.5)) return this.decommission(node);
    await this.leaveMetadata(node);
    await this.remove(node);
  }

  /** Drains a node, and removes it as soon as the drain has ended. */
  private async decommission(node: NodeId): Promise<void> {
    const { admin, world } = this;
    await this.send({ kind: 'drain', node });
    while (world.isStormy) {
      const record = findNode(admin.topology, node);
      if (record?.state !== 'draining') return;
      if (findRunningDrain(admin.topology, record.id) === undefined && (await this.remove(node))) {
        this.coverage.count('node decommissioned');
        return;
      }
      await admin.pause(pollIntervalMs);
    }
  }

  private async remove(node: NodeId): Promise<boolean> {
    const isRemoved = await this.send({ kind: 'removeNode', node, force: false });
    const { topology } = this.admin;
    const isListed = [topology.metadata, ...topology.shards.map(({ replicas }) => replicas)]
      .flat()
      .some((each) => each.node === node);
    if (!isRemoved && !isListed && this.voters.hasVoterOn(node))
      this.coverage.count('removal of a voter refused');
    return isRemoved;
  }

  private setMetadata(): Promise<boolean> {
    const nodes = this.random.shuffled(this.listNodes('up')).slice(0, this.random.integer(1, 3));
    return this.send({ kind: 'setMetadata', nodes });
  }

  private async leaveMetadata(node: NodeId): Promise<void> {
    const members = this.admin.topology.metadata.map((each) => each.node);
    if (members.includes(node))
      await this.send({ kind: 'setMetadata', nodes: members.filter((each) => each !== node) });
  }

  private cancel(id: number): Promise<boolean> {
    const progress = 'an operator wants it';
    return this.send({ kind: 'endOperation', id, state: 'cancelled', progress });
  }

  /** Returns true if the command is known to have changed the cluster. */
  private async send(command: Command): Promise<boolean> {
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const answer = await this.admin.change(command);
      if (answer === 'done') this.coverage.count(`accepted: ${command.kind}`);
      if (answer !== 'failed') return answer === 'done';
      await this.admin.pause(200);
    }
    return false;
  }

  private start(task: Promise<unknown>): void {
    this.tasks.add(task.catch((error: unknown) => this.world.fail(error)));
  }

  private pickNodeOutside(replicas: readonly ReplicaRecord[]): NodeId | undefined {
    const free = this.listNodes('up').filter((id) => !replicas.some(({ node }) => node === id));
    return this.random.pick(free);
  }

  private listNodes(...states: readonly NodeState[]): readonly NodeId[] {
    return this.admin.topology.nodes
      .filter(({ state }) => states.includes(state))
      .map(({ id }) => id);
  }

  private countNodes(): number {
    return this.world.nodes.filter(({ isDestroyed }) => !isDestroyed).length;
  }
}
