/** Two shards whose key indexes are compared with a full scan after each step of a random history. */
import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { encodeExpire, encodeFlushCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import type { Write } from '../../../src/shard/apply/command.js';
import {
  isInPinTransfer,
  isServing,
  SlotOwnership,
} from '../../../src/shard/migration/slot-state.js';
import { decodeVisibleValue } from '../../../src/shard/reads/read-gate.js';
import type { ShardView, ViewQuery } from '../../../src/shard/reads/views/shard-view.js';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { isEmptyInterval, prefixInterval } from '../../../src/slots/key-interval.js';
import type { PinRule } from '../../../src/slots/pins.js';
import { slotCount, slotOf, type Slot } from '../../../src/slots/slot.js';
import { slotsToSpans } from '../../../src/slots/slot-spans.js';
import { MemoryEngine, type Engine } from '../../../storage/index.js';
import { bytes, put, remove, text, write } from '../support/command-texts.js';
import { packScanParts } from '../support/pack-scan-parts.js';
import { carryOf, sayOfPin } from '../support/pinning.js';
import { Replica } from '../support/replica.js';
import { sourceShard, TwoShards } from '../support/two-shards.js';
import { IndexedShard, readView, SlotlessShard } from './indexed-shard.js';

const stems = ['a{x}', 'a{y}', 'a\0{x}', 'b{x}', 'b{z}', '\xff{y}', '{redis.db1}'];
const keys = stems.flatMap((stem) => ['', '\0', '\0\x01', '1', '\xff'].map((end) => stem + end));
const hashSlots = [...new Set(keys.map((key) => slotOf(bytes(key))))].sort((a, b) => a - b);
const prefixes = ['', '', 'a', 'a\0', 'b', '\xff', '{'];

/** A migration or a pin transfer, which pauses after each of its log entries. */
type Procedure = AsyncGenerator<unknown, void>;

export class IndexWorld {
  /** The situations that this history has reached. */
  readonly reached = new Set<string>();
  private readonly random: Random;
  private readonly shards: readonly [IndexedShard, IndexedShard];
  /** Views that are read only after further steps, with what they must return. */
  private readonly oldViews: { readonly view: ShardView; readonly wanted: readonly string[] }[] =
    [];
  private procedure: Procedure | undefined;
  private pin: PinRule | undefined;
  private lastId = 0;
  private timeMs = 1000;

  constructor(seed: number, engines: readonly [Engine, Engine]) {
    this.random = new Random(seed);
    this.shards = createShards(engines);
  }

  async run(steps: number): Promise<void> {
    for (let step = 0; step < steps; step++) {
      this.timeMs += 10;
      await this.changeShard(this.pick(this.shards));
      for (const shard of this.shards) await this.checkShard(shard);
      await this.readOldViews(8);
    }
    const followers = createShards([new MemoryEngine(), new MemoryEngine()]);
    for (const [n, follower] of followers.entries()) {
      // A follower that catches up applies the same log in much larger batches.
      await follower.runIndexSteps();
      await follower.replica.apply(this.shards[n]?.replica.applied ?? []);
      await this.checkShard(follower);
    }
    await this.readOldViews(0);
    for (const shard of [...this.shards, ...followers]) {
      await shard.runIndexSteps();
      expect(await shard.listEntries(), 'the swept index').to.have.members(await listWanted(shard));
    }
  }

  private pick<T>(choices: readonly T[]): T {
    return choices[this.random.nextInt(choices.length)] ?? expect.fail('no choices');
  }

  private async changeShard(shard: IndexedShard): Promise<unknown> {
    const { replica } = shard;
    const roll = this.random.nextInt(100);
    if (roll < 28) return replica.write(this.createWrites(), this.timeMs);
    if (roll < 62) return this.advanceProcedure();
    if (roll < 84) return shard.runIndexSteps(1 + this.random.nextInt(6));
    if (roll < 87)
      return replica.apply([encodeExpire(await replica.dueOf(this.pick(hashSlots)), this.timeMs)]);
    if (roll < 94) return replica.apply([this.createFlush()]);
    if (roll < 96) return shard.installSnapshot(this.createWrites());
    await this.readOldViews(0);
    return shard.crash(this.random.nextInt(6), this.random.nextInt(2) * 20);
  }

  private createWrites(): readonly Write[] {
    return Array.from({ length: 12 }, () => {
      const [key, ttlMs] = [this.pick(keys), this.pick([0, 0, 60])];
      return write(
        this.random.nextInt(4) === 0 ? remove(key) : put(key, `${this.timeMs}`, { ttlMs }),
      );
    });
  }

  private createFlush(): Uint8Array {
    const [slots, database] = this.pick([
      [hashSlots, 0],
      [[this.pick(hashSlots)], 0],
      [[getDatabaseSlot(1)], 1],
    ] as const);
    return encodeFlushCommand(slotsToSpans(slots), this.timeMs, database);
  }

  private async advanceProcedure(): Promise<void> {
    this.procedure ??= this.random.nextInt(3) === 0 ? this.togglePin() : this.migrate();
    if ((await this.procedure.next()).done === true) this.procedure = undefined;
  }

  private findOwner(slot: Slot): IndexedShard {
    const owner = this.shards.find(({ machine }) => isServing(machine.slotState(slot)));
    return owner ?? expect.fail(`slot ${slot} has no owner`);
  }

  private async *migrate(): Procedure {
    const slot = this.pick([...hashSlots, ...(this.pin ? [this.pin.slot, this.pin.slot] : [])]);
    const from = this.findOwner(slot);
    const to = this.shards[from === this.shards[0] ? 1 : 0];
    // A crash replaces a replica, so the steps must look it up each time.
    const move = Object.defineProperties(new TwoShards([slot]), {
      source: { get: () => from.replica },
      target: { get: () => to.replica },
    });
    const id = (move.id = ++this.lastId);
    yield move.begin();
    const part = await move.nextPart(slot, 150);
    const chunk = packScanParts(part === undefined ? [] : [part]);
    yield move.step(move.target, { kind: 'packedChunk', id, peer: sourceShard, ...chunk });
    yield move.freeze(this.timeMs);
    await move.copyAll();
    if (this.random.nextInt(4) === 0) {
      await move.say(move.source, 'endExport');
      await move.say(move.target, 'endImport');
      this.reached.add('an aborted migration');
      return;
    }
    await move.seal();
    await move.handover();
    yield move.activate();
    await move.say(move.source, 'collect');
    expect(this.findOwner(slot) === to, 'the slot has moved').to.equal(true);
    this.reached.add(slot < slotCount ? 'a migrated slot' : 'a migrated pin');
  }

  private async *togglePin(): Procedure {
    const id = ++this.lastId;
    const isNew = this.pin === undefined;
    const pin = this.pin ?? {
      slot: (slotCount + id) as Slot,
      key: bytes(this.pick(stems)),
      isPrefix: true,
    };
    const step = { ...pin, id, pin: pin.slot, hashSlot: slotOf(pin.key) };
    const shard = this.findOwner(step.hashSlot);
    if (!isNew && this.findOwner(pin.slot) !== shard) return;
    yield sayOfPin(shard.replica, { ...step, kind: isNew ? 'pin' : 'unpin' });
    while (shard.machine.slotState(pin.slot).migration?.copied === false)
      yield sayOfPin(
        shard.replica,
        await carryOf(pin, shard.replica, shard.machine.slotState(pin.slot), 2),
      );
    await sayOfPin(shard.replica, { ...step, kind: isNew ? 'pinned' : 'unpinned' });
    this.pin = isNew ? pin : undefined;
    this.reached.add(isNew ? 'a pin' : 'an unpin');
  }

  private createQuery(): ViewQuery {
    const bounds = { start: bytes(this.pick(keys)), end: bytes(this.pick(keys)) };
    const range = isEmptyInterval(bounds) ? prefixInterval(bytes(this.pick(prefixes))) : bounds;
    return { range, reverse: this.pick([false, true]), limit: this.pick([3, 100, 100]) };
  }

  private async checkShard(shard: IndexedShard): Promise<void> {
    const { phase } = shard.machine.keyIndex;
    this.reached.add(phase);
    if (phase === 'complete') {
      const [entries, wanted] = [await shard.listEntries(), await listWanted(shard)];
      expect(entries, 'the index').to.include.members(wanted);
      if (entries.length > wanted.length) this.reached.add('stale entries');
    }
    const query = this.createQuery();
    const wanted = await answerByFullScan(shard, query);
    expect(await readView(await shard.open(query)), 'a view').to.eql(wanted);
    this.oldViews.push({ view: await shard.open(query), wanted });
  }

  private async readOldViews(kept: number): Promise<void> {
    for (const { view, wanted } of this.oldViews.splice(0, this.oldViews.length - kept))
      expect(await readView(view), 'an old view').to.eql(wanted);
  }
}

/** Creates a shard with all slots, and one without any. */
function createShards([one, other]: readonly [Engine, Engine]): [IndexedShard, IndexedShard] {
  return [
    new IndexedShard(Replica.fresh(one)),
    new IndexedShard(Replica.fresh(other, 2, (...at) => new SlotlessShard(...at))),
  ];
}

/** Lists the entries that the stored values need. */
async function listWanted(shard: IndexedShard): Promise<string[]> {
  return (await shard.scanValues()).map(
    ({ key, slot }) => `${key}@${slot}/${shard.machine.slotState(slot as Slot).instance}`,
  );
}

async function answerByFullScan(
  shard: IndexedShard,
  { range, reverse, limit }: ViewQuery,
): Promise<readonly string[]> {
  const { machine } = shard;
  const [start, end] = [text(range.start), text(range.end)];
  const values = (await shard.scanValues())
    .filter(({ key }) => key >= start && (end === '' || key < end))
    .sort((a, b) => (a.key < b.key === (reverse === true) ? 1 : -1));
  const visible = values.flatMap(({ key, slot, stored }) => {
    const state = machine.slotState(slot as Slot);
    const isFrozen = state.ownership === SlotOwnership.frozen;
    if (!isServing(state) && !isFrozen && !isInPinTransfer(state)) return [];
    const timeMs = isFrozen ? (state.migration?.logTimeMs ?? 0) : machine.logTimeMs;
    const { kv } = decodeVisibleValue(bytes(key), stored, timeMs);
    return kv === undefined ? [] : [`${key}=${text(kv.value)}`];
  });
  return visible.slice(0, limit);
}
