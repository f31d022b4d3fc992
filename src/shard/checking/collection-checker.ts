/**
 * Walks over the expanded collections of a shard's slots on its leader, and reports or repairs those
 * whose records contradict their metadata. Clients keep writing meanwhile.
 *
 * Invariant: the metadata and the records of a collection come from one engine snapshot, which is
 * opened while its slot is served and no round has locked its key. For example, a staged round writes
 * a large collection in pieces, between which the count is wrong.
 */
import {
  decodeSlotKey,
  getNextKey,
  instanceRange,
  KeyKind,
  kindRange,
  readPageInSteps,
} from '../../../storage/index.js';
import { copyBytes } from '../../runtime/bytes.js';
import { KvError, notAppliedError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import type { Pause } from '../../runtime/time-slice.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import { iterateSlots, type SlotSpan } from '../../slots/slot-spans.js';
import { decodeValue } from '../apply/codecs/value-codec.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isExpired } from '../apply/state/stored-values.js';
import { readError } from '../base/shard-errors.js';
import type { ShardTime } from '../base/time-scale.js';
import type { Job } from '../executor/job.js';
import { isServing } from '../migration/slot-state.js';
import type { ReadGate } from '../reads/read-gate.js';
import { describeKey } from '../values/damage.js';
import { pageLength } from '../values/pages.js';
import { ElementReader } from '../values/stored-elements.js';
import { bytesPerUnit, cheapStepUnits, WorkMeter } from '../values/work-meter.js';
import { inspectCollection, isExpandedValue, type Damage } from './inspect-collection.js';
import { createRepairJob, readValue, type DamagedVersion } from './repair-job.js';

/** A check gives up on a key after this many repairs have failed because the key had changed. */
const repairAttemptsMax = 3;
/** Opening an engine snapshot counts as this many units of the `WorkMeter`, which paces the check. */
const snapshotUnits = 10;
const snapshotOptions = { fillsCache: false, isForwardOnly: true, isLongLived: true };

export interface Finding extends Pick<Damage, 'contradictions' | 'lostCount' | 'hiddenCount'> {
  readonly key: Uint8Array;
  readonly type: DamagedVersion['value']['type'];
  /** `changing` means that a repair was tried, but the key never stayed unchanged for long enough. */
  readonly state: 'repairable' | 'unrepairable' | 'changing' | 'repaired';
}

/** The options and callbacks of one check. */
export interface CheckTask {
  readonly shouldRepair: boolean;
  readonly skippedSlots: readonly SlotSpan[];
  /** The check calls this every few milliseconds. It may delay the check, or end it by rejecting. */
  readonly pause: Pause;
  readonly onFinding: (finding: Finding) => void;
  /** The check calls this after each page of element records, with their number. */
  readonly onRead: (records: number) => void;
  /** The check calls this once it has inspected all collections of a slot. */
  readonly onSlotChecked: (slot: Slot, collections: number) => void;
}

export interface CollectionCheckerOptions {
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly clock: Clock;
  readonly log: Log;
  readonly now: () => ShardTime;
  readonly isLeading: () => boolean;
  readonly submitJob: <T>(job: Job<T>) => Promise<T>;
}

/**
 * Checks the slots that the shard serves. It leaves out those that move or stay locked meanwhile, for
 * which the caller must ask again. Rejects with KvError if this replica stops leading.
 */
export async function checkCollections(
  options: CollectionCheckerOptions,
  task: CheckTask,
): Promise<void> {
  const { machine, gate } = options;
  await gate.waitForReadIndex();
  const slots = new Set(iterateSlots([{ first: 0, last: slotCount - 1 }]));
  for (const [slot] of machine.servedSlots()) slots.add(slot);
  for (const slot of iterateSlots(task.skippedSlots)) slots.delete(slot);
  const work = new WorkMeter(task.pause);
  for (const slot of slots) {
    await work.yieldIfDue(cheapStepUnits);
    const state = machine.live.slotState(slot);
    if (!isServing(state)) continue;
    try {
      const isEmpty = state.keys === 0;
      task.onSlotChecked(slot, isEmpty ? 0 : await new SlotCheck(options, task, slot, work).run());
    } catch (cause) {
      const hasMoved =
        cause instanceof KvError && (cause.code === 'KV_MOVING' || cause.code === 'KV_WRONG_SHARD');
      if (!hasMoved) throw cause;
    }
  }
}

class SlotCheck {
  private readonly options: CollectionCheckerOptions;
  private readonly task: CheckTask;
  private readonly slot: Slot;
  private readonly work: WorkMeter;
  /** These values identify the slot's data at the start. If one changes, the slot is checked again. */
  private readonly initial: Record<'instance' | 'lastPin' | 'pinCount' | 'loadCount', number>;

  constructor(options: CollectionCheckerOptions, task: CheckTask, slot: Slot, work: WorkMeter) {
    this.options = options;
    this.task = task;
    this.slot = slot;
    this.work = work;
    const { live, loadCount } = options.machine;
    const { instance, lastPin, pins } = live.slotState(slot);
    this.initial = { instance, lastPin, pinCount: pins.length, loadCount };
  }

  /** Returns the number of collections inspected. Rejects with KV_MOVING if the slot must be checked again. */
  async run(): Promise<number> {
    let collections = 0;
    for await (const key of this.listExpandedKeys()) {
      await this.checkKey(key);
      collections++;
    }
    this.requireSameSlot();
    return collections;
  }

  private get slotInstance(): { readonly slot: Slot; readonly instance: number } {
    return { slot: this.slot, instance: this.initial.instance };
  }

  private requireSameSlot(): void {
    const { machine, gate, isLeading } = this.options;
    const { instance, lastPin, pinCount, loadCount } = this.initial;
    if (!isLeading() || gate.wasStateReplacedSince(loadCount)) throw readError('notLeader');
    const state = machine.live.slotState(this.slot);
    const hasSamePins = state.lastPin === lastPin && state.pins.length === pinCount;
    if (!isServing(state) || state.instance !== instance || !hasSamePins) throw slotBusyError();
  }

  private async *listExpandedKeys(): AsyncGenerator<Uint8Array> {
    const { machine } = this.options;
    const { engine, prefix } = machine;
    const all = kindRange(prefix, this.slotInstance, KeyKind.value);
    for (let { start } = all; ;) {
      const range = { start, end: all.end, lengthMax: pageLength };
      await engine.prefetchPage?.(() => range);
      this.requireSameSlot();
      const view = engine.openSnapshot(range, snapshotOptions);
      const keys: Uint8Array[] = [];
      try {
        const page = await readPageInSteps(view, range);
        const last = page.at(-1);
        if (last === undefined) return;
        start = getNextKey(last.key);
        for (const { key, value } of page) {
          this.work.charge(1 + value.length / bytesPerUnit);
          if (isExpandedValue(decodeValue(value))) keys.push(copyBytes(decodeSlotKey(key).userKey));
        }
      } finally {
        view.close();
      }
      await this.work.yieldIfDue(snapshotUnits);
      // The records of a key that is being pinned may be split between two slots. Such a key is
      // skipped here, and checked with the pin's slot.
      yield* keys.filter((key) => machine.findSlot(key) === this.slot);
    }
  }

  private async checkKey(key: Uint8Array): Promise<void> {
    const { submitJob, now } = this.options;
    for (let attempts = 0; ; attempts++) {
      const found = await this.inspectKey(key);
      if (found === undefined) return;
      // The damage is logged before the repair. If the leader changes, the repair may take effect
      // without a report, and this log line is then the only record of the loss.
      if (attempts === 0) this.log('error', found, 'a check has found a damaged collection');
      if (found.damage.correctedMetadata === undefined) return this.report(found, 'unrepairable');
      if (!this.task.shouldRepair) return this.report(found, 'repairable');
      if (attempts === repairAttemptsMax) return this.report(found, 'changing');
      const outcome = await submitJob(createRepairJob(found, now));
      if (outcome.kind === 'changed') continue;
      this.log('warn', outcome.version, 'a damaged collection was repaired');
      return this.report(outcome.version, 'repaired');
    }
  }

  private async inspectKey(key: Uint8Array): Promise<DamagedVersion | undefined> {
    const { machine, gate } = this.options;
    const { slotInstance, work } = this;
    await work.yieldIfDue(snapshotUnits);
    // This loop ends, because a wait that takes too long returns an error.
    while (gate.isKeyLocked(this.slot, key))
      if ((await gate.waitForUnlock(this.slot)) !== undefined) throw slotBusyError();
    this.requireSameSlot();
    const { engine, prefix } = machine;
    const view = engine.openSnapshot(instanceRange(prefix, slotInstance), snapshotOptions);
    try {
      const prefetchPage = engine.prefetchPage?.bind(engine);
      const yieldToLoop = (): Promise<void> => work.pause().then(() => this.requireSameSlot());
      const reader = new ElementReader({ view, prefix, slotInstance, prefetchPage, yieldToLoop });
      const value = readValue(reader.source, key);
      if (value === undefined || isExpired(value, machine.logTimeMs)) return undefined;
      const damage = await inspectCollection(value, reader, this.task.onRead);
      // A small collection is too little work to make its own reader pause. That work is added to
      // the check's total, so that many small collections do not block the event loop.
      await work.yieldIfDue(reader.pendingUnits);
      // The snapshot may contain writes that the slot's state in memory does not show yet, such as
      // the first step of a pin. After this wait, `requireSameSlot` sees them, and rejects the
      // false finding.
      if (damage !== undefined) await gate.waitForReadIndex();
      this.requireSameSlot();
      return damage && { key, value, damage };
    } finally {
      view.close();
    }
  }

  private report({ key, value: { type }, damage }: DamagedVersion, state: Finding['state']): void {
    const { contradictions, lostCount, hiddenCount } = damage;
    this.task.onFinding({ key, type, state, contradictions, lostCount, hiddenCount });
  }

  private log(level: 'warn' | 'error', { key, damage }: DamagedVersion, message: string): void {
    const { contradictions, lostCount: lost } = damage;
    this.options.log(level, { ...describeKey(key), contradictions, lost }, message);
  }
}

function slotBusyError(): KvError {
  return notAppliedError('KV_MOVING', 'the slot has moved or is locked, and must be checked again');
}
