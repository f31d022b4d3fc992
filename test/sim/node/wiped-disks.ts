/**
 * A script in which nodes lose their disks and return empty at the same address, while slots
 * migrate and other faults occur. Often the successor is wiped too, before it has all its replicas.
 * No operator helps, and the run's usual checks require that no acknowledged write is lost.
 */
import { SimRandom } from '../random.js';
import { planOfBackups } from './backups.js';
import type { NodeOperator } from './node-operator.js';
import type { Script } from './node-sim.js';
import type { NodePlan } from './plan.js';
import type { NodeWorld, SimNode } from './sim-node.js';

const waitMaxMs = 120_000;
const lookEveryMs = 20;

export function planOfWipedDisks(seed: number, nodes: number): NodePlan {
  return { ...planOfBackups(seed), nodes, thinkMaxMs: 400, isUpgraded: false };
}

export class WipedDisks implements Script {
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly rounds: number;
  private readonly random: SimRandom;

  constructor(world: NodeWorld, operator: NodeOperator, rounds: number) {
    this.world = world;
    this.operator = operator;
    this.rounds = rounds;
    this.random = new SimRandom(world.plan.seed);
  }

  async play(): Promise<void> {
    for (let round = 0; round < this.rounds; round++) {
      const first = this.random.pick(this.world.nodes.filter((node) => !node.isDestroyed));
      if (first === undefined) throw new Error('no node is left');
      const successor = await this.wipe(first);
      // The worst moment for a second loss is when the successor has just become a voter.
      if (round % 3 === 0) await this.until('a new voter', () => this.isVoter(successor));
      if (round % 3 === 1) await this.pause(this.random.between(0, 3000));
      if (round % 3 !== 2) await this.wipe(successor);
      await this.until('all replicas are rebuilt', () => this.isRebuilt());
    }
  }

  afterEvent(): void {
    // The script only polls.
  }

  private async wipe(node: SimNode): Promise<SimNode> {
    node.destroy();
    const successor = this.world.join(node.host);
    await this.until(`node ${node.id} is replaced`, () => successor.id > 0);
    if (successor.id !== successor.place)
      throw new Error(`the successor of node ${node.id} has id ${successor.id}, not the next one`);
    return successor;
  }

  private isVoter({ id }: SimNode): boolean {
    return this.listVoters().some((voters) => voters.includes(id));
  }

  /** Returns true if every node runs, and every replica sees at least three voters that exist. */
  private isRebuilt(): boolean {
    const present = this.world.nodes.filter((node) => !node.isDestroyed);
    return (
      present.every(({ port }) => port !== undefined) &&
      this.operator.topology.shards.every(({ replicas }) => replicas.length === 3) &&
      this.listVoters().every(
        (voters) => voters.length >= 3 && voters.every((id) => present.some((n) => n.id === id)),
      )
    );
  }

  /** Lists the nodes that each replica knows as voters; during a change, the previous ones. */
  private listVoters(): readonly (readonly number[])[] {
    return this.world.nodes
      .flatMap(({ port }) => port?.components.infrastructure.host.allGroups() ?? [])
      .map((group) => {
        const { members, incoming, outgoing } = group.status().membership.membership;
        return members
          .filter(({ id }) => (outgoing.length > 0 ? outgoing : incoming).includes(id))
          .map(({ node }) => node);
      });
  }

  private async until(what: string, isSo: () => boolean): Promise<void> {
    const end = this.world.timeline.now + waitMaxMs;
    while (!isSo()) {
      if (this.world.timeline.now > end) throw new Error(`${what}: not within ${waitMaxMs} ms`);
      await this.pause(lookEveryMs);
    }
  }

  private pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.world.timeline.after(ms, resolve);
    });
  }
}
