/**
 * Observes the steps of rounds on every simulated node, and drops, delays and duplicates the calls
 * between their shards, even those within one node.
 */
import type { GroupId } from '../../../raft/index.js';
import { KvError } from '../../../src/runtime/errors.js';
import { formatRoundId, type RoundId } from '../../../src/shard/apply/transactions/part.js';
import type { Life } from '../node/process-lifetime.js';
import type { SimNode } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import { followStagedRounds, nameStagedStep } from './staged-rounds.js';
import type { TxnWorld } from './txn-world.js';

/** A call is `sent` and `answered` on the caller's node. The other steps are applied by a replica. */
export const roundSteps = [
  'reserve sent',
  'reserve answered',
  'prepare sent',
  'prepared',
  'prepare answered',
  'committed',
  'finish sent',
  'finished',
  'finish answered',
  'forgotten',
] as const;

export class RoundFaults {
  /** The probability of each of the four faults of a call. */
  faultChance = 0;
  /** Called with the shard that is called, or that has applied the step. */
  onStep: (step: string, shard: GroupId) => void = () => undefined;
  private readonly world: TxnWorld;
  private readonly random: SimRandom;
  /** The outcome that any replica has applied for each round. */
  private readonly decisions = new Map<string, string>();

  constructor(world: TxnWorld, random: SimRandom) {
    this.world = world;
    this.random = random;
  }

  /** Follows a process that has not applied anything yet. */
  follow(node: SimNode): void {
    followStagedRounds(this.world, node);
    const { port, life } = node;
    if (port === undefined || life === undefined) return;
    const { transactionLink: link, shards } = port.components;
    const [leaderOf, nearestOf] = [link.leaderOf.bind(link), link.nearestOf.bind(link)];
    link.leaderOf = (shard) => this.intercept(leaderOf(shard), shard, life);
    link.nearestOf = (shard) => this.intercept(nearestOf(shard), shard, life);
    const { coverage, sim } = this.world;
    shards.onShardOpened(({ id, machine }) => {
      machine.onRoundEvent((event) => {
        if (event.kind === 'loaded' && machine.locks.size > 0) coverage.count('locks loaded');
        if (event.kind === 'prepared') coverage.count('round prepared');
        if (event.kind === 'committed') this.addDecision(event.commit.round, 'committed');
        if (event.kind === 'finished') {
          coverage.count(`round finished as ${event.decision}`);
          // A prepare that is repeated after its round is forgotten cannot be valid again if it wrote.
          const { parts, progress } = event.prepared;
          if (progress?.isComplete ?? parts.some(({ changes }) => changes.length > 0))
            this.addDecision(event.prepared.round, event.decision);
        }
        const isLogged = event.kind === 'prepared' || event.kind === 'advanced';
        const step = (isLogged ? nameStagedStep(event.prepared) : undefined) ?? event.kind;
        if (sim.trace.isRead && event.kind !== 'loaded')
          sim.trace.line(`shard ${id} on node ${port.components.infrastructure.node}: ${step}`);
        this.onStep(step, id);
      });
    });
  }

  /** Describes a lock or decision record that any replica still has. */
  findRemains(): string | undefined {
    for (const { id: node, port } of this.world.sim.nodes)
      for (const { id, machine } of port?.components.shards.all() ?? []) {
        const [locked] = machine.locks.rounds();
        const [decided] = machine.decisions.keys();
        const where = `shard ${id} on node ${node}`;
        if (locked !== undefined) return `${where} is locked by ${formatRoundId(locked.round)}`;
        if (decided !== undefined) return `${where} has the decision record of ${decided}`;
      }
    return undefined;
  }

  private addDecision(round: RoundId, decision: string): void {
    const name = formatRoundId(round);
    if ((this.decisions.get(name) ?? decision) !== decision)
      this.world.sim.fail(new Error(`round ${name} is both committed and aborted`));
    this.decisions.set(name, decision);
  }

  private intercept<C extends object>(calls: C, shard: GroupId, life: Life): C {
    const { sim, coverage } = this.world;
    const entries = Object.entries(calls as Record<string, (request: object) => Promise<unknown>>);
    const wrapped = entries.map(([name, call]) => [
      name,
      async (request: object) => {
        if (name === 'status') coverage.count('status asked');
        this.onStep(`${name} sent`, shard);
        const note = (result: unknown): void => {
          if (sim.trace.isRead)
            sim.trace.line(`${name} at shard ${shard} ${summarize(request)}: ${summarize(result)}`);
        };
        const sending = this.disturb(() => call(request), life);
        sending.then(note, (error: unknown) => note(String(error)));
        const reply = await sending;
        this.onStep(`${name} answered`, shard);
        return reply;
      },
    ]);
    return Object.fromEntries(wrapped) as C;
  }

  private async disturb(send: () => Promise<unknown>, life: Life): Promise<unknown> {
    const { random, faultChance } = this;
    const { coverage, sim } = this.world;
    if (!sim.isStormy || !random.chance(4 * faultChance)) return send();
    const pause = (): Promise<void> =>
      new Promise((resolve) => life.after(random.tailed(1, 2000), resolve));
    // The caller never sees how such a call ends.
    const sendUnseen = (): Promise<unknown> => send().catch(() => undefined);
    const fault = random.pick(['call dropped', 'reply dropped', 'call delayed'] as const);
    if (fault === undefined || random.chance(0.25)) {
      coverage.count('call duplicated');
      void pause().then(sendUnseen);
      return send();
    }
    coverage.count(fault);
    if (fault === 'reply dropped') await sendUnseen();
    if (fault === 'call delayed') {
      const late = pause();
      if (random.chance(0.5)) return late.then(send);
      void late.then(sendUnseen);
    }
    await pause();
    throw new KvError(`simulated fault: ${fault}`, { code: 'KV_DEADLINE', outcome: 'unknown' });
  }
}

function summarize(value: unknown): string {
  const text = JSON.stringify(value, function (this: Record<string, unknown>, name, each: unknown) {
    const original = this[name];
    return original instanceof Uint8Array ? Buffer.from(original).toString('latin1', 0, 12) : each;
  }) as string | undefined;
  return text?.replaceAll('"', '').slice(0, 300) ?? '';
}
