/** A shard's state machine on an engine, driven the way the applier drives it. */
import { EntryKind, groupId, replicaId, type Entry } from '../../../raft/index.js';
import {
  exportSnapshot,
  importSnapshot,
  stateMachineKey,
  type KeyKind,
  kindRange,
  MemoryEngine,
  putAppliedMarker,
  readAppliedMarker,
  replicaPrefix,
  type Engine,
  type KeyRange,
} from '../../../storage/index.js';
import { splitIntoBatches } from '../../../src/group/apply-batches.js';
import type { ResultBudget } from '../../../src/group/state-machine.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import type { SlotSpan } from '../../../src/slots/slot-spans.js';
import { encodeWrites, type DueRecord } from '../../../src/shard/apply/codecs/command-codec.js';
import type {
  CommandResult,
  KeyValue,
  Write,
  WriteResult,
} from '../../../src/shard/apply/command.js';
import { toKeyValue } from '../../../src/shard/apply/commands/slot-write-applier.js';
import { isExpired } from '../../../src/shard/apply/state/stored-values.js';
import { readEarliestExpiries } from '../../../src/shard/apply/state/expiry-index.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { encodeSlotState, type SlotState } from '../../../src/shard/migration/slot-state.js';
import { decodeValue, encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { hashReplica } from '../../support/replica-hash.js';
import { bytes } from './command-texts.js';
import { readAllPairs } from '../../support/engine-pairs.js';

const everySlot: readonly SlotSpan[] = [{ first: 0, last: 16_383 }];

export const entryOf = (data: Uint8Array, index: number, term = 1): Entry => ({
  index,
  term,
  kind: EntryKind.command,
  data,
});

/** State machine that has all slots from the start, so that the first entry of a test can be a write. */
export class WholeShard extends ShardMachine {
  protected override initialSlots: readonly SlotSpan[] | undefined = everySlot;

  override async load(): Promise<void> {
    await super.load();
    this.initialSlots ??= everySlot;
  }
}

export type MakeMachine = (engine: Engine, prefix: Uint8Array) => ShardMachine;
const wholeShard: MakeMachine = (...at) => new WholeShard(...at);

export class Replica {
  readonly engine: Engine;
  readonly machine: ShardMachine;
  readonly prefix: Uint8Array;
  index = 0;
  /** The term of the next entries. A round commits only in its own term. */
  term = 1;
  /** Settles when the latest batch has been applied. */
  idle: Promise<unknown> = Promise.resolve();
  /** The log: all commands in order. */
  readonly applied: Uint8Array[] = [];
  /** The key ranges that the last batch deleted. */
  clears: readonly KeyRange[] = [];
  /** The slots whose totals have contradicted one of the last commands. */
  mismatchedSlots: readonly Slot[] = [];
  /** Decides whether a previous value fits into the results. */
  room: ResultBudget = () => true;
  private readonly number: number;
  private readonly make: MakeMachine;

  private constructor(engine: Engine, number: number, make: MakeMachine) {
    this.engine = engine;
    this.number = number;
    this.prefix = replicaPrefix(groupId(1), replicaId(number));
    this.make = make;
    this.machine = make(engine, this.prefix);
    this.machine.onMismatch = (slots) => {
      this.mismatchedSlots = [...this.mismatchedSlots, ...slots];
    };
  }

  /** Makes a replica that has applied nothing yet. */
  static fresh(
    engine: Engine = new MemoryEngine(),
    replica = 1,
    make: MakeMachine = wholeShard,
  ): Replica {
    return new Replica(engine, replica, make);
  }

  /** Loads a replica from its engine. */
  static async load(engine: Engine, replica = 1, make: MakeMachine = wholeShard): Promise<Replica> {
    const loaded = Replica.fresh(engine, replica, make);
    await loaded.machine.load();
    loaded.index = (await readAppliedMarker(engine, loaded.prefix)).index;
    return loaded;
  }

  /**
   * Applies a batch: writes the commands and the applied index, publishes them, then deletes
   * obsolete ranges.
   */
  async apply(
    commands: readonly Uint8Array[],
    beforeClears?: () => Promise<void>,
  ): Promise<readonly CommandResult[]> {
    const entries = commands.map((data, n) => entryOf(data, this.index + n + 1, this.term));
    const results: CommandResult[] = [];
    this.mismatchedSlots = [];
    const batches = splitIntoBatches(entries, {
      isHashRequest: () => false,
      needsOwnBatch: (command) => this.machine.needsOwnBatch(command),
    });
    for (const batch of batches) {
      const applied = this.applyBatch(batch.entries, beforeClears);
      this.idle = applied;
      results.push(...(await applied));
    }
    return results;
  }

  private async applyBatch(
    entries: readonly Entry[],
    beforeClears?: () => Promise<void>,
  ): Promise<readonly CommandResult[]> {
    this.index += entries.length;
    this.applied.push(...entries.map(({ data }) => data));
    const batch = this.engine.batch();
    const { results, clears } = await this.machine.apply(
      entries,
      batch,
      undefined,
      () => this.room,
    );
    const last = entries[entries.length - 1];
    if (last !== undefined) this.machine.finishBatch(batch, last.index);
    if (last !== undefined) putAppliedMarker(batch, this.prefix, last);
    await this.engine.write(batch, { sync: false });
    this.machine.onWritten();
    this.clears = clears;
    await beforeClears?.();
    for (const range of clears) await this.engine.clear(range);
    return results;
  }

  /** Applies several writes as one command. */
  async write(writes: readonly Write[], logTimeMs = 1000): Promise<readonly WriteResult[]> {
    const [result] = await this.apply([encodeWrites(writes, logTimeMs)]);
    return result?.results ?? [];
  }

  /** Applies one write as one command. */
  async one(write: Write, logTimeMs = 1000): Promise<WriteResult> {
    const [result] = await this.write([write], logTimeMs);
    if (result === undefined) throw new Error('a write without a result');
    return result;
  }

  async get(key: string): Promise<KeyValue | undefined> {
    const slot = this.machine.findSlot(bytes(key));
    const [stored] = await this.engine.getMany([this.machine.valueKey(slot, bytes(key))]);
    if (stored === undefined) return undefined;
    const value = decodeValue(stored);
    return isExpired(value, this.machine.logTimeMs) ? undefined : toKeyValue(bytes(key), value);
  }

  /** Reads the expiry index of a key's slot. */
  due(key: string): Promise<readonly DueRecord[]> {
    return this.dueOf(slotOf(bytes(key)));
  }

  dueOf(slot: Slot): Promise<readonly DueRecord[]> {
    const { instance } = this.machine.slotState(slot);
    return readEarliestExpiries(this.engine, this.prefix, { slot, instance }, { countMax: 10_000 });
  }

  /** Counts the records of one kind in a key's slot. */
  async count(key: string, kind: KeyKind): Promise<number> {
    const slot = slotOf(bytes(key));
    const { instance } = this.machine.slotState(slot);
    const range = kindRange(this.prefix, { slot, instance }, kind);
    return (await readAllPairs(this.engine, range)).length;
  }

  change(key: string): number {
    return this.machine.slotState(slotOf(bytes(key))).change;
  }

  hash(): Promise<{ readonly hash: string; readonly pairs: number }> {
    return hashReplica(this.engine, this.machine.range);
  }

  /**
   * Restarts the replica after a crash that loses the engine's last `lost` writes and range
   * deletions.
   */
  async crash(lost: number): Promise<Replica> {
    const { engine } = this;
    if (!(engine instanceof MemoryEngine)) throw new TypeError('an engine that cannot crash');
    const kept = Math.max(0, engine.unsyncedLength - lost);
    return Replica.load(engine.crash(kept), this.number, this.make);
  }

  /** Makes a replica on another engine from this one's snapshot. */
  async copyTo(engine: Engine, replica: number): Promise<Replica> {
    const copy = Replica.fresh(engine, replica, this.make);
    const { prefix, machine } = copy;
    await importSnapshot(
      engine,
      { prefix, range: machine.range },
      await exportSnapshot(this.engine, this.machine.range),
    );
    await machine.load();
    copy.index = this.index;
    return copy;
  }

  /** Damages a key silently: replaces the bytes of its value, or drops its record. */
  async damage(key: string, wrong?: string): Promise<void> {
    const engineKey = this.machine.valueKey(this.machine.findSlot(bytes(key)), bytes(key));
    const [stored] = await this.engine.getMany([engineKey]);
    if (stored === undefined) throw new Error(`${key} is not stored`);
    const batch = this.engine.batch();
    if (wrong === undefined) batch.delete(engineKey);
    else batch.put(engineKey, encodeValue({ ...decodeValue(stored), bytes: bytes(wrong) }));
    await this.engine.write(batch, { sync: true });
  }

  /** Writes the state of a slot into the engine, as a migration would have left it. */
  async setSlotState(slot: Slot, state: SlotState): Promise<void> {
    const batch = this.engine.batch();
    batch.put(stateMachineKey(this.prefix, `slot/${slot}`), encodeSlotState(state));
    await this.engine.write(batch, { sync: false });
    await this.machine.load();
  }
}
