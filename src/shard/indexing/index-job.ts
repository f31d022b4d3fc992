/**
 * An index job builds or sweeps a replica's key index, in short steps between which writes
 * continue. A build adds entries for the keys that are older than the index. A sweep removes the
 * stale entries that migrations have left. After a restart, either begins again from its start.
 *
 * Invariant: a sweep deletes an entry only between two apply batches, and only if its slot instance
 * has no keys then. For example, a slot that arrives during a sweep keeps its entries,
 * although the worker thread does not know of it and lists them as candidates.
 *
 * Invariant: a build leaves no entry for a key that is deleted meanwhile. The worker thread
 * may read a key just before `apply` deletes it, and write its entry just after. No sweep would find
 * that entry, so each step of a build removes such entries itself. Only the flush of a numbered
 * database can leave the entries of one step behind, and its next flush removes them.
 */
import {
  decodeIndexEntry,
  keyIndexRange,
  KeyKind,
  slotKey,
  slotRange,
  type EngineBatch,
  type KeyRange,
  type SlotInstance,
} from '../../../storage/index.js';
import type { Group } from '../../group/group.js';
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { addIndexEntries, listSweepCandidates, type TaskProgress } from './index-tasks.js';

export interface IndexedReplica {
  readonly group: Pick<Group<unknown>, 'id' | 'isRestoring' | 'runBetweenBatches'>;
  readonly machine: ShardMachine;
}

export interface StepLimits {
  /** One engine task indexes at most this many keys, or lists this many entries for a sweep. */
  readonly keysPerTask: number;
  /**
   * A job checks and deletes at most this many entries at a time, because the apply loop waits
   * meanwhile.
   */
  readonly deletesPerStep: number;
}

const defaultLimits: StepLimits = { keysPerTask: 4096, deletesPerStep: 256 };
const slotsPerTask = 1024;

/** Each step yields the number of bytes that it has read or written. */
type Steps = AsyncGenerator<number, void>;

export class IndexJob {
  readonly kind: 'build' | 'sweep';
  private readonly group: IndexedReplica['group'];
  private readonly machine: ShardMachine;
  private readonly limits: StepLimits;
  private generation: number;
  private wasObsolete = false;
  private readonly steps: Steps;

  /** Starts a build if the replica's index is incomplete, and otherwise a sweep. */
  constructor({ group, machine }: IndexedReplica, limits = defaultLimits) {
    this.group = group;
    this.machine = machine;
    this.limits = limits;
    this.generation = machine.keyIndex.generation;
    this.kind = machine.keyIndex.phase === 'complete' ? 'sweep' : 'build';
    this.steps = this.kind === 'build' ? this.build() : this.sweep();
  }

  /** Runs one step. Returns the number of bytes read or written, or undefined if the job has ended. */
  async runStep(): Promise<number | undefined> {
    if (this.isObsolete) return undefined;
    const step = await this.steps.next();
    return step.done === true ? undefined : step.value;
  }

  /**
   * A job is obsolete once a snapshot install or a flush has deleted the index that it works on.
   * It stays obsolete if a quarantine ends without a snapshot, because it may have skipped a
   * step meanwhile.
   */
  private get isObsolete(): boolean {
    this.wasObsolete ||=
      this.group.isRestoring || this.machine.keyIndex.generation !== this.generation;
    return this.wasObsolete;
  }

  private async *build(): Steps {
    const { engine, keyIndex } = this.machine;
    let slots: SlotInstance[] = [];
    await this.writeBetweenBatches(async (batch) => {
      // An interrupted build may have left entries of deleted keys, so its generation is abandoned.
      if (keyIndex.phase === 'building') keyIndex.restart(batch, 'building');
      this.generation = keyIndex.generation;
      // The last task of an obsolete build may have added entries after their generation was deleted.
      if (this.generation > 0) await engine.clear({ ...keyIndex.range, end: keyIndex.prefix });
      // From here on `apply` indexes new keys, so the build needs only the slots that have keys now.
      keyIndex.enterPhase(batch, 'building');
      slots = this.listSlotsWithKeys();
    });
    yield 0;
    while (slots.length > 0) yield* this.indexSlots(slots.splice(0, slotsPerTask));
    await this.writeBetweenBatches((batch) => {
      keyIndex.enterPhase(batch, 'complete');
    });
  }

  private listSlotsWithKeys(): SlotInstance[] {
    const slots: SlotInstance[] = [];
    for (const [slot, { keys, instance }] of this.machine.storedSlots())
      if (keys > 0) slots.push({ slot, instance });
    return slots;
  }

  private async *indexSlots(slots: readonly SlotInstance[]): Steps {
    const { engine, prefix, bytes, keyIndex } = this.machine;
    const { end } = slotRange(prefix, slots.at(-1)?.slot ?? 0);
    let start: Uint8Array | undefined = slotRange(prefix, slots[0]?.slot ?? 0).start;
    while (start !== undefined) {
      const request = {
        prefix,
        indexPrefix: keyIndex.prefix,
        slots,
        start,
        keysMax: this.limits.keysPerTask,
      };
      // `writtenRanges` is empty because no reader uses the index during a build, so open engine
      // snapshots need no protection from these writes.
      const options = { range: { start, end }, writtenRanges: [], bytes };
      const removedEntries: Uint8Array[] = [];
      await this.writeBetweenBatches(() => {
        keyIndex.removedEntries = removedEntries;
      });
      const progress: TaskProgress = await engine
        .runTask(addIndexEntries, request, options)
        .finally(() => (keyIndex.removedEntries = undefined));
      yield progress.bytesRead;
      yield* this.deleteRestoredEntries(removedEntries, { start, end: progress.next ?? end });
      start = progress.next;
    }
  }

  /** Deletes again the entries that `apply` has removed while a task read the values of this range. */
  private async *deleteRestoredEntries(
    entries: readonly Uint8Array[],
    { start, end }: KeyRange,
  ): Steps {
    const { engine, prefix } = this.machine;
    const candidates = entries.flatMap((entry) => {
      const { userKey, ...slotInstance } = decodeIndexEntry(entry);
      const valueKey = slotKey(prefix, slotInstance, KeyKind.value, userKey);
      const wasRead = Buffer.compare(start, valueKey) <= 0 && Buffer.compare(valueKey, end) < 0;
      return wasRead ? [{ entry, valueKey }] : [];
    });
    while (candidates.length > 0) {
      const part = candidates.splice(0, this.limits.deletesPerStep);
      yield this.writeBetweenBatches(async (batch) => {
        // A key that has been written again since its deletion keeps its entry.
        const values = await engine.getMany(part.map(({ valueKey }) => valueKey));
        for (const [n, { entry }] of part.entries())
          if (values[n] === undefined) batch.delete(entry);
      });
    }
  }

  private async *sweep(): Steps {
    const { engine, keyIndex } = this.machine;
    let slots: readonly SlotInstance[] = [];
    await this.writeBetweenBatches(() => {
      keyIndex.beginSweep();
      slots = this.listSlotsWithKeys();
    });
    const instances = new Float64Array((slots.at(-1)?.slot ?? 0) + 1).fill(-1);
    for (const { slot, instance } of slots) instances[slot] = instance;
    for (let range = keyIndexRange(keyIndex.prefix); ;) {
      const request = { range, instances, candidatesMax: this.limits.keysPerTask };
      // The shard's size says nothing about its stale entries, so a sweep always uses a worker thread.
      const options = { range, writtenRanges: [], bytes: Infinity };
      const found = await engine.runTask(listSweepCandidates, request, options);
      yield found.bytesRead;
      for (const candidates = [...found.entries]; candidates.length > 0;)
        yield this.deleteStaleEntries(candidates.splice(0, this.limits.deletesPerStep));
      if (found.next === undefined) break;
      range = { ...range, start: found.next };
    }
    await this.writeBetweenBatches((batch) => {
      keyIndex.finishSweep(batch);
    });
  }

  private deleteStaleEntries(candidates: readonly string[]): Promise<number> {
    return this.writeBetweenBatches((batch) => {
      for (const text of candidates) {
        const entry = Buffer.from(text, 'latin1');
        const { slot, instance } = decodeIndexEntry(entry);
        const state = this.machine.live.slotState(slot as Slot);
        if (state.keys === 0 || state.instance !== instance) batch.delete(entry);
      }
    });
  }

  /**
   * Fills and writes an engine batch while the apply loop is paused, unless the job is obsolete.
   * Returns the batch's size in bytes.
   */
  private writeBetweenBatches(fill: (batch: EngineBatch) => Promise<void> | void): Promise<number> {
    const { engine } = this.machine;
    return this.group.runBetweenBatches(async () => {
      const batch = engine.batch();
      if (!this.isObsolete) await fill(batch);
      if (batch.length > 0) await engine.write(batch, { sync: false });
      return batch.bytes;
    });
  }
}
