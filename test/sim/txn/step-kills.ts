/**
 * A simulator script that runs one job on two shards for each step of a round, and kills the
 * coordinator's or the participant's leader after that step. The job of an ordinary round is a
 * transfer, which its client retries with a session. That of a staged round moves a backlog.
 */
import { groupId, type GroupId } from '../../../raft/index.js';
import { findSlotOwner } from '../../../src/meta/topology/pins.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { NodeOperator } from '../node/node-operator.js';
import type { Script } from '../node/node-sim.js';
import type { SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { Backlog } from './backlog.js';
import { Teller } from './bank.js';
import { RoundFaults, roundSteps } from './round-faults.js';
import { requireNoPieces } from './staged-rounds.js';
import type { TxnWorld } from './txn-world.js';

export type Role = 'coordinator' | 'participant';

/** With one record per piece, the strings of a backlog alone take three pieces on each shard. */
export const stagedSteps = [
  'locked',
  ...[1, 2, 3].map((n) => `piece ${n} stored`),
  'committed',
  ...[1, 2, 3].map((n) => `piece ${n} applied`),
  'finished',
];

const waitMsMax = 30_000;
/** The steps that the coordinator's shard applies. All others concern the participant's. */
const coordinatorSteps = new Set(['committed', 'forgotten']);

export class RoundStepKills implements Script {
  /** The steps after which a leader was killed. */
  readonly killed: string[] = [];
  private readonly world: TxnWorld;
  private readonly operator: NodeOperator;
  private readonly role: Role;
  private readonly faults: RoundFaults;
  private readonly teller: Teller;
  private readonly backlog: Backlog;
  private due: { readonly step: string; readonly shard: GroupId } | undefined;

  constructor(world: TxnWorld, operator: NodeOperator, role: Role) {
    const random = new SimRandom(world.sim.plan.seed);
    this.world = world;
    this.operator = operator;
    this.role = role;
    this.faults = new RoundFaults(world, random.split());
    this.teller = new Teller(world, 970, random.split());
    this.backlog = new Backlog(world, 'kills', world.sim.plan.tags, random.split());
    this.teller.calls.withinMs = waitMsMax;
  }

  onAssembled(node: SimNode): void {
    this.faults.follow(node);
  }

  async play(): Promise<void> {
    const { teller, backlog, faults, killed } = this;
    const isStaged = this.world.sim.plan.roundLimits !== undefined;
    const [from = '', to = ''] = [teller.accounts[0], teller.accounts.at(-1)];
    const shards = { coordinator: this.findOwner(from), participant: this.findOwner(to) };
    if (shards.coordinator === shards.participant) throw new Error('the accounts share a shard');
    for (const step of isStaged ? stagedSteps : roundSteps) {
      await this.separateLeaders([shards.coordinator, shards.participant]);
      // Both shards log the steps of a staged round.
      const logging = isStaged ? this.role : 'participant';
      const watched = shards[coordinatorSteps.has(step) ? 'coordinator' : logging];
      faults.onStep = (seen, shard) => {
        if (seen === step && shard === watched && !killed.includes(step))
          this.due = { step, shard: shards[this.role] };
      };
      if (isStaged)
        await this.waitUntil(`${step}: a job commits`, () =>
          backlog.advance(teller.calls, backlog.strings),
        );
      else if (!(await teller.transfer([from, to])))
        throw new Error(`${step}: the transfer has failed`);
      await this.waitUntil(`${step} occurs`, () => killed.includes(step));
      await this.waitUntil(`${step}: the result is read`, () =>
        isStaged ? backlog.readAll(teller.calls) : teller.readTotal(),
      );
      await this.waitUntil(`${step}: the round ends`, () => faults.findRemains() === undefined);
    }
  }

  conclude(): Promise<void> {
    return requireNoPieces(this.world.sim);
  }

  afterEvent(): void {
    const node = this.due && this.findLeader(this.due.shard);
    if (this.due === undefined || node === undefined) return;
    this.killed.push(this.due.step);
    this.due = undefined;
    node.crash('kill');
  }

  /** Waits until all nodes run and the shards have different leaders, so that a kill hits one role. */
  private async separateLeaders(shards: readonly GroupId[]): Promise<void> {
    await this.waitUntil('all nodes run', () => this.world.sim.nodes.every(({ port }) => port));
    for (const [n, shard] of shards.entries()) {
      await this.operator.insist({ kind: 'setLeader', shard, node: n + 1 });
      await this.waitUntil(`node ${n + 1} leads`, () => this.findLeader(shard)?.id === n + 1);
    }
  }

  private findOwner(key: string): GroupId {
    return groupId(findSlotOwner(this.operator.topology, slotOf(Buffer.from(key))) ?? 0);
  }

  private findLeader(shard: GroupId): SimNode | undefined {
    return this.world.sim.nodes.find(
      ({ port }) => port?.components.shards.get(shard)?.group.isLeader,
    );
  }

  private async waitUntil(what: string, isSo: () => boolean | Promise<boolean>): Promise<void> {
    const { timeline } = this.world.sim;
    const untilMs = timeline.now + waitMsMax;
    while (!(await isSo())) {
      if (timeline.now > untilMs) throw new Error(`${what}: not within ${waitMsMax} ms`);
      await this.teller.calls.pause(20);
    }
  }
}
