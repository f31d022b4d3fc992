/**
 * A node simulator script that damages the records of one node while slots move and keys are pinned.
 * That node may lead, so the damaged keys can have any value. But all replicas must agree on who owns
 * each slot at every log index, and the other keys of those slots must keep their values.
 */
import { hasOpenDifference, type CheckResults } from '../../../src/meta/commands/check-commands.js';
import type { CheckRecord } from '../../../src/meta/commands/check-schema.js';
import { KvError } from '../../../src/runtime/errors.js';
import { decodeValue, encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { isPin } from '../../../src/slots/pins.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { SimRandom } from '../random.js';
import { planOfBackups } from './backups.js';
import { ClientCalls } from './clients/client-calls.js';
import type { NodeOperator } from './node-operator.js';
import type { Script } from './node-sim.js';
import type { NodePlan } from './plan.js';
import { listGroups } from './repairs.js';
import type { NodeWorld, SimNode } from './sim-node.js';

export interface DamageCounts {
  damagedRecords: number;
  /** The checks that nodes have requested and got, while the schedule was off. */
  requestedChecks: number;
  /** The log indexes at which two replicas have compared their slot states. */
  comparedIndexes: number;
}

const clientPlace = 980;
const durationMs = 8000;
const lookEveryMs = 50;
/** The plan's operator pins the prefixes '' and 'd' of a tag, which cover these keys. */
const victimNames = ['damaged0', 'damaged1'];
const bystanderName = 'dear';

/** Returns a plan without the usual clients, whose conditions on revisions a damaged leader may answer wrongly. */
export function planOfDamage(seed: number): NodePlan {
  return { ...planOfBackups(seed), isUpgraded: false, clients: 0 };
}

export class DamagedRecords implements Script {
  readonly damagesReplicas = true;
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly counts: DamageCounts;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  /** The slot states that the first replica of a shard had at a log index, by shard and index. */
  private readonly ownerships = new Map<string, string>();
  /** The last acknowledged value of each key that is never damaged. */
  private readonly bystanders = new Map<string, number>();

  constructor(world: NodeWorld, operator: NodeOperator, counts: DamageCounts) {
    this.world = world;
    this.operator = operator;
    this.counts = counts;
    this.random = new SimRandom(world.plan.seed ^ 0xd750);
    this.calls = new ClientCalls(world, clientPlace, this.random.split());
  }

  onAssembled(node: SimNode): void {
    node.port?.components.shards.onShardOpened(({ id, machine }) => {
      if (!(machine instanceof ShardMachine)) throw new TypeError('a shard has another machine');
      const publish = machine.onWritten.bind(machine);
      machine.onWritten = (index) => {
        publish(index);
        this.compareOwnerships(node, `shard ${id} at index ${index}`, machine);
      };
    });
  }

  async play(): Promise<void> {
    const { world, operator, random } = this;
    await operator.insist({ kind: 'setSetting', name: 'checkEveryMs', value: 0 });
    const node = random.pick(world.nodes);
    if (node === undefined) throw new Error('there is no node');
    const endMs = world.timeline.now + durationMs;
    const work = world.plan.tags.map(async (tag) => {
      for (let n = 1; world.timeline.now < endMs; n++) {
        const key = Buffer.from(`{${tag}}${random.pick(victimNames) ?? ''}`);
        if (random.chance(0.15)) await this.damage(node, key);
        await this.writeVictim(key);
        await this.writeBystander(`{${tag}}${bystanderName}${n}`, n);
        await operator.pause(random.between(50, 300));
      }
    });
    await Promise.all(work);
    this.counts.requestedChecks += Math.max(...this.listChecks().map(({ checks }) => checks));
  }

  /** Repairs every shard, as an operator would, and then reads the keys that were never damaged. */
  async conclude(): Promise<void> {
    const { operator } = this;
    do {
      for (const { id } of operator.topology.shards)
        await operator.insist({ kind: 'requestRepair', shard: id, fromNode: 0 });
      const hasRequest = (): boolean => this.listRecords().some(({ request }) => request);
      do await operator.pause(lookEveryMs);
      while (hasRequest() || this.world.nodes.flatMap(listGroups).some((g) => g.isQuarantined));
    } while (this.listRecords().some(hasOpenDifference));
    for (const [name, value] of this.bystanders) {
      const key = Buffer.from(name);
      const { kv } = await this.calls.call(rpc.get, { key }, { key, isRead: true, withinMs: 5000 });
      const found = kv && Buffer.from(kv.value).toString();
      if (found !== String(value)) throw new Error(`${name} has ${found} instead of ${value}`);
    }
  }

  private compareOwnerships(node: SimNode, place: string, machine: ShardMachine): void {
    const hashSlots = this.world.plan.tags.map((tag) => slotOf(Buffer.from(`{${tag}}`)));
    const describe = (slot: Slot): string => {
      const { ownership, epoch, lastEndedMigration, migration, lastPin } = machine.slotState(slot);
      const pinSlots = machine.slotState(slot).pins.map((pin) => pin.slot);
      return JSON.stringify([
        slot,
        ownership,
        epoch,
        lastEndedMigration,
        migration?.id,
        lastPin,
        pinSlots,
      ]);
    };
    const pins = Array.from(machine.storedSlots(), ([slot]) => slot).filter(isPin);
    const states = [...hashSlots, ...pins].map(describe).join();
    const known = this.ownerships.get(place);
    if (known === undefined) this.ownerships.set(place, states);
    else if (known === states) this.counts.comparedIndexes++;
    else
      this.world.fail(
        new Error(`${place} has ${states} on node ${node.id}, and ${known} on another`),
      );
  }

  /** Drops the key's record on `node`, or gives it a wrong value or revision. */
  private async damage(node: SimNode, key: Uint8Array): Promise<void> {
    const { random } = this;
    for (const { group, machine } of node.port?.components.shards.all() ?? []) {
      if (!(machine instanceof ShardMachine) || group.status().restoring) continue;
      const engineKey = machine.valueKey(machine.findSlot(key), key);
      const [stored] = await node.engine.getMany([engineKey]);
      if (stored === undefined) continue;
      const value = decodeValue(stored);
      const wrong = random.pick([
        undefined,
        { ...value, bytes: Buffer.alloc(random.pick([1, 5000]) ?? 1, '?') },
        { ...value, revision: Math.max(1, value.revision - 1) },
      ]);
      const batch = node.engine.batch();
      if (wrong === undefined) batch.delete(engineKey);
      else batch.put(engineKey, encodeValue(wrong));
      await node.engine.write(batch, { sync: true });
      this.counts.damagedRecords++;
    }
  }

  /** Sends a write whose effect depends on the key's record, so that totals and change numbers diverge. */
  private async writeVictim(key: Uint8Array): Promise<void> {
    const { calls, random } = this;
    const options = { key, isRead: false, withinMs: 1000 };
    const request = { key, value: Buffer.from('value'), ifAbsent: random.chance(0.5) };
    await succeeds(
      random.chance(0.2)
        ? calls.call(rpc.delete, { key }, options)
        : calls.call(rpc.put, request, options),
    );
  }

  private async writeBystander(name: string, value: number): Promise<void> {
    const key = Buffer.from(name);
    const request = { key, value: Buffer.from(String(value)) };
    if (await succeeds(this.calls.call(rpc.put, request, { key, isRead: false, withinMs: 1000 })))
      this.bystanders.set(name, value);
  }

  private listChecks(): readonly CheckResults[] {
    return this.world.nodes.flatMap(({ port }) => port?.components.metadata.checks ?? []);
  }

  private listRecords(): readonly CheckRecord[] {
    return this.listChecks().flatMap(({ records }) => [...records.values()]);
  }
}

/** Returns false if the call fails with a KvError, as it may during faults. */
function succeeds(call: Promise<unknown>): Promise<boolean> {
  return call.then(
    () => true,
    (error: unknown) => {
      if (!(error instanceof KvError)) throw error;
      return false;
    },
  );
}
