/**
 * One seeded simulation: it first injects faults, and then drives every migration to completion.
 */
import type { Slot } from '../../../src/slots/slot.js';
import { findHashSlot } from '../../../src/shard/apply/commands/write-slot.js';
import { toEmptyStepArgs, sourceSteps } from '../../../src/shard/migration/migration-step.js';
import { isServing } from '../../../src/shard/migration/slot-state.js';
import { SimRandom } from '../../sim/random.js';
import {
  Driver,
  nextPart,
  nextStep,
  positionOf,
  termsOf,
  type Ends,
  type Plan,
  type StepKind,
} from './migration-drivers.js';
import { MigrationWorld, type Sent } from './migration-world.js';
import { sweptFrom } from './expanded.js';
import { CollectionWork } from './random-collections.js';
import { Client, keysOf, slots } from './random-writes.js';
import type { SimulatedShard } from './simulated-shard.js';

interface Message {
  readonly to: SimulatedShard;
  readonly sent: Sent;
  readonly from: Client | undefined;
}

const pooledMax = 40;
const plansMax = 12;

export class MigrationRun {
  private readonly random: SimRandom;
  private readonly world: MigrationWorld;
  private readonly drivers: readonly Driver[];
  private readonly clients: readonly Client[];
  private readonly plans: Plan[] = [];
  private readonly work: CollectionWork;
  private pool: Message[] = [];

  constructor(seed: number, note: (what: string) => void) {
    this.random = new SimRandom(seed);
    this.world = new MigrationWorld(this.random.split(), note);
    this.work = new CollectionWork(this.random.split(), 0);
    this.world.lied = this.random.chance(0.5);
    this.drivers = [1, 2, 3].map(() => new Driver(this.world));
    this.clients = [1, 2, 3].map((number) => new Client(number, this.random.split()));
  }

  /** Runs a seed, and throws with its schedule if a check fails. */
  async run(length: number): Promise<void> {
    try {
      await this.world.found();
      for (let n = 0; n < length; n++) await this.tick();
      this.pool = [];
      await this.finish();
      await this.world.expectHealed();
    } catch (error) {
      const schedule = this.world.trace.slice(-80).join('\n');
      const message = error instanceof Error ? (error.stack ?? error.message) : String(error);
      throw new Error(`${message}\n\nThe schedule up to there:\n${schedule}`, { cause: error });
    }
  }

  private async tick(): Promise<void> {
    const { random } = this;
    this.world.nowMs += random.chance(0.05) ? random.integer(50, 400) : random.integer(0, 8);
    const kind = random.weighted([
      ['client', 8],
      ['collections', 4],
      ['driver', 18],
      ['deliver', 24],
      ['read', 3],
      ['expire', 2],
      ['disturb', 4],
      ['plan', 3],
    ] as const);
    if (kind === 'client') this.write();
    else if (kind === 'collections') await this.changeCollections();
    else if (kind === 'driver') await this.drive();
    else if (kind === 'deliver') await this.deliver();
    else if (kind === 'read') await this.world.read(this.anyShard(), this.anySlot());
    else if (kind === 'expire') await this.expire();
    else if (kind === 'disturb') await this.anyShard().disturb();
    else this.plan();
  }

  private anyShard(): SimulatedShard {
    return random(this.random, this.world.shards);
  }

  /** Picks a slot, favouring one so that it migrates several times. */
  private anySlot(): Slot {
    return random(this.random, this.random.chance(0.4) ? slots.slice(0, 1) : slots);
  }

  // ---- messages in transit

  private send(message: Message): void {
    this.pool.push(message);
    // Drop a random message when too many are in flight.
    if (this.pool.length > pooledMax) this.pool.splice(this.random.integer(0, pooledMax), 1);
  }

  /** Delivers the newest message or another one, which may be repeated or lost. */
  private async deliver(): Promise<void> {
    const { length } = this.pool;
    const at = this.random.chance(0.65) ? length - 1 : this.random.integer(0, length - 1);
    const message = this.pool[at];
    if (message === undefined) return;
    if (message.sent.kind === 'run' || !this.random.chance(0.1)) this.pool.splice(at, 1);
    if (this.random.chance(0.05)) return;
    const { to, sent, from } = message;
    const { results } = await this.world.arrive(to, sent);
    if (from === undefined || sent.kind !== 'writes') return;
    for (const [n, write] of sent.writes.entries()) {
      const result = results[n];
      const routed =
        result?.kind !== 'refused' ||
        (result.refusal !== 'wrongShard' && result.refusal !== 'moving');
      from.answered(write, routed);
    }
  }

  private write(): void {
    const from = random(this.random, this.clients);
    const write = from.next(this.world.nowMs);
    const slot = findHashSlot(write);
    const owner = this.world.shards.find(
      (shard) => slot !== undefined && isServing(shard.state(slot)),
    );
    const to = owner === undefined || this.random.chance(0.25) ? this.anyShard() : owner;
    this.send({ to, sent: { kind: 'writes', writes: [write] }, from });
  }

  /** Submits an optimistic commit on collections. It reaches the log once, possibly late. */
  private async changeCollections(): Promise<void> {
    const { random } = this;
    const slot = this.anySlot();
    const to = this.world.shards.find((shard) => isServing(shard.state(slot)));
    const one = random.pick(keysOf(slot));
    const other = random.pick(keysOf(slot).filter((key) => key !== one));
    if (to === undefined || one === undefined || other === undefined) return;
    const planned = await this.work.plan(to.first, [one, other]);
    this.send({ to, sent: { kind: 'run', run: planned }, from: undefined });
  }

  /** Proposes the expiry of keys that are due on some replica, which may be out of date. */
  private async expire(): Promise<void> {
    const to = this.anyShard();
    await to.sweep();
    const replica = to.anyReplica();
    const slot = this.anySlot();
    if (!isServing(replica.machine.slotState(slot))) return;
    const due = (await sweptFrom(replica, slot, 2)).slice(0, 10);
    if (due.length > 0) this.send({ to, sent: { kind: 'expire', due }, from: undefined });
  }

  // ---- migrations

  private plan(): void {
    if (this.plans.length >= plansMax) return;
    const slot = this.anySlot();
    // Occasionally start a second, concurrent migration of the slot. Only one of them can win.
    if (this.isUnderWay(slot) && !this.random.chance(0.1)) return;
    const source = this.world.shards.find((shard) => isServing(shard.state(slot)));
    if (source === undefined) return;
    const others = this.world.shards.filter((shard) => shard !== source);
    const target = random(this.random, others);
    const together = slots.filter(
      (each) => each === slot || (isServing(source.state(each)) && this.random.chance(0.5)),
    );
    const id = this.plans.length + 1;
    this.plans.push({ id, source: source.id, target: target.id, slots: together });
    this.world.say(`plan ${id}: ${source.id} -> ${target.id}, slots ${together.join()}`);
  }

  private isUnderWay(slot: Slot): boolean {
    const last = this.plans.findLast((plan) => plan.slots.includes(slot));
    return last !== undefined && nextStep(last, this.ends(last, slot)) !== undefined;
  }

  private async drive(): Promise<void> {
    // Prefer the latest plan. Steps of earlier plans act as delayed messages.
    const plan = this.random.chance(0.6) ? this.plans.at(-1) : this.random.pick(this.plans);
    if (plan === undefined) return;
    const step = await random(this.random, this.drivers).say(plan);
    if (step === undefined) return;
    const to = this.world.shard(sourceSteps.has(step.kind) ? plan.source : plan.target);
    this.send({ to, sent: { kind: 'step', step }, from: undefined });
  }

  // ---- final phase: one driver with current state finishes or cancels every migration

  private async finish(): Promise<void> {
    const open = this.plans.flatMap((plan) => plan.slots.map((slot) => ({ plan, slot })));
    // Choose the migrations to complete, where that is still possible.
    const forward = new Set(this.plans.filter(() => this.random.chance(0.6)));
    for (let round = 0; ; round++) {
      let said = 0;
      for (const { plan, slot } of open) {
        const kind = nextStep(plan, this.ends(plan, slot));
        if (kind === undefined) continue;
        said++;
        const isDecided = kind === 'collect' || kind === 'activate' || kind === 'endImport';
        const goesOn = isDecided || (forward.has(plan) && kind !== 'exportBegin' && round < 100);
        await this.sayAtEnd(plan, slot, goesOn ? kind : 'endExport');
      }
      if (said === 0) return;
      if (round > 120) throw new Error('the migrations do not end');
    }
  }

  private ends({ source, target }: Plan, slot: Slot): Ends {
    return {
      source: this.world.shard(source).state(slot),
      target: this.world.shard(target).state(slot),
    };
  }

  private async sayAtEnd(plan: Plan, slot: Slot, kind: StepKind): Promise<void> {
    const { id, source, target } = plan;
    const ends = this.ends(plan, slot);
    const isSource = sourceSteps.has(kind);
    const [to, peer] = isSource ? [source, target] : [target, source];
    const say = (sent: Sent): Promise<unknown> => this.world.arrive(this.world.shard(to), sent);
    if (kind === 'chunk') {
      const { first } = this.world.shard(source);
      const part = await nextPart(first, plan, slot, positionOf(plan, ends.target), {
        bytesMax: 500,
        lengthMax: 100,
      });
      const parts = part === undefined ? [] : [part];
      await say({ kind: 'step', step: { kind, id, peer, parts } });
    } else {
      const terms = kind === 'endExport' ? toEmptyStepArgs([slot]) : [termsOf(kind, slot, ends)];
      await say({ kind: 'step', step: { kind, id, peer, slots: terms } });
    }
  }
}

function random<T>(source: SimRandom, items: readonly T[]): T {
  const item = source.pick(items);
  if (item === undefined) throw new RangeError('nothing to choose from');
  return item;
}
