/**
 * One build or one sweep of a replica's key index, in short steps between which writes continue.
 * A build adds entries for the keys that are older than the index. A sweep removes the stale entries
 * that migrations and flushes have left. After a restart, either begins again from its start.
 *
 * Invariant: a sweep deletes an entry only between two apply batches, after it has found the value
 * absent (D375). For example, a key that is written again after a flush keeps its entry, even if the
 * worker thread has already listed that entry as a candidate.
 */
import {
  decodeIndexEntry,
  slotRange,
  type EngineBatch,
  type SlotInstance,
} from '../../../storage/index.js';
import { MiB } from '../../bytes.js';
import type { Group } from '../../group/group.js';
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { addIndexEntries, listSweepCandidates, type TaskProgress } from './index-tasks.js';

export interface IndexedReplica {
  readonly group: Pick<Group<unknown>, 'id' | 'isRestoring' | 'runBetweenBatches'>;
  readonly machine: ShardMachine;
}

export interface StepLimits {
  /** The number of keys that one engine task indexes, or lists for a sweep. */
  readonly keysPerTask: number;
  /** The number of entries that a sweep checks and deletes while the apply loop waits. */
  readonly deletesPerStep: number;
}

const defaultLimits: StepLimits = { keysPerTask: 4096, deletesPerStep: 256 };
const slotsPerTask = 1024;
/** A sweep reads about this many bytes of live values in one step. */
const checkedBytesMax = MiB;

/** Each step yields the number of bytes that it has read from the engine. */
type Steps = AsyncGenerator<number, void>;

export class IndexJob {
  readonly kind: 'build' | 'sweep';
  private readonly group: IndexedReplica['group'];
  private readonly machine: ShardMachine;
  private readonly limits: StepLimits;
  private readonly loadCount: number;
  private readonly steps: Steps;

  /** Starts a build if the replica's index is incomplete, and otherwise a sweep. */
  constructor({ group, machine }: IndexedReplica, limits = defaultLimits) {
    this.group = group;
    this.machine = machine;
    this.limits = limits;
    this.loadCount = machine.loadCount;
    this.kind = machine.keyIndex.phase === 'complete' ? 'sweep' : 'build';
    this.steps = this.kind === 'build' ? this.build() : this.sweep();
  }

  /** Runs one step. Returns the number of bytes that it has read, or undefined if the job has ended. */
  async runStep(): Promise<number | undefined> {
    if (this.isObsolete) return undefined;
    const step = await this.steps.next();
    return step.done === true ? undefined : step.value;
  }

  /** A Raft snapshot replaces the data, so the job's progress says nothing about the new data (D376). */
  private get isObsolete(): boolean {
    return this.group.isRestoring || this.machine.loadCount !== this.loadCount;
  }

  private async *build(): Steps {
    const { machine } = this;
    const { keyIndex } = machine;
    const slots: SlotInstance[] = [];
    await this.writeBetweenBatches((batch) => {
      // From here on `apply` indexes new keys, so the build needs only the slots that have keys now.
      keyIndex.enterPhase(batch, 'building');
      for (const [slot, { keys, instance }] of machine.storedSlots())
        if (keys > 0) slots.push({ slot, instance });
    });
    while (slots.length > 0) yield* this.indexSlots(slots.splice(0, slotsPerTask));
    await this.writeBetweenBatches((batch) => {
      keyIndex.enterPhase(batch, 'complete');
    });
  }

  private async *indexSlots(slots: readonly SlotInstance[]): Steps {
    const { engine, prefix, bytes } = this.machine;
    const { end } = slotRange(prefix, slots.at(-1)?.slot ?? 0);
    let start: Uint8Array | undefined = slotRange(prefix, slots[0]?.slot ?? 0).start;
    while (start !== undefined) {
      const request = { prefix, slots, start, keysMax: this.limits.keysPerTask };
      // No reader uses the index during a build, so no engine snapshot has to be preserved.
      const options = { range: { start, end }, writtenRanges: [], bytes };
      const progress: TaskProgress = await engine.runTask(addIndexEntries, request, options);
      start = progress.next;
      yield progress.bytesRead;
    }
  }

  private async *sweep(): Steps {
    const { engine, keyIndex } = this.machine;
    const isSwept = new Uint8Array(2 ** 16);
    await this.writeBetweenBatches(() => {
      for (const slot of keyIndex.beginSweep()) isSwept[slot] = 1;
    });
    for (let { range } = keyIndex; ;) {
      const request = { range, isSwept, candidatesMax: this.limits.keysPerTask };
      // The shard's size says nothing about its stale entries, so a sweep always uses a worker thread.
      const options = { range, writtenRanges: [], bytes: Infinity };
      const found = await engine.runTask(listSweepCandidates, request, options);
      yield found.bytesRead;
      for (const candidates = [...found.entries]; candidates.length > 0;) {
        await this.writeBetweenBatches((batch) => this.deleteStaleEntries(batch, candidates));
        yield 0;
      }
      if (found.next === undefined) break;
      range = { ...range, start: found.next };
    }
    await this.writeBetweenBatches((batch) => {
      keyIndex.finishSweep(batch);
    });
  }

  /** Takes some entries out of `candidates`, and deletes those whose values are absent. */
  private async deleteStaleEntries(batch: EngineBatch, candidates: string[]): Promise<void> {
    const { machine } = this;
    const lookups: { readonly entry: Buffer; readonly valueKey: Uint8Array }[] = [];
    for (const text of candidates.splice(0, this.limits.deletesPerStep)) {
      const entry = Buffer.from(text, 'latin1');
      const { slot, userKey } = decodeIndexEntry(entry);
      const state = machine.live.slotState(slot as Slot);
      if (state.keys === 0) batch.delete(entry);
      else lookups.push({ entry, valueKey: machine.valueKey(slot as Slot, userKey, state) });
    }
    if (lookups.length === 0) return;
    const keys = lookups.map(({ valueKey }) => valueKey);
    // The read is urgent, because the apply loop waits for it.
    const values = await machine.engine.getManyWithinBytes(keys, checkedBytesMax, true);
    for (const [n, { entry }] of lookups.entries())
      if (values[n] === undefined) batch.delete(entry);
      else if (values[n] === null) candidates.push(entry.toString('latin1'));
  }

  /** Fills and writes a batch while nothing is applied. Does nothing if the job is obsolete. */
  private writeBetweenBatches(fill: (batch: EngineBatch) => Promise<void> | void): Promise<void> {
    const { engine } = this.machine;
    return this.group.runBetweenBatches(async () => {
      if (this.isObsolete) return;
      const batch = engine.batch();
      await fill(batch);
      if (batch.length > 0) await engine.write(batch, { sync: false });
    });
  }
}
