/**
 * Reduces consecutive restore points to their net changes, with an external merge sort. The packs (data
 * files) are verified and copied to temporary space. Whenever 64 runs of one tier have accumulated, they
 * are merged into one run of the next tier, so memory does not grow with the number of points.
 *
 * Invariant: a later record overrides an earlier one, and a whole copy or the removal of a slot discards
 * all of that slot's earlier records.
 */
import { KiB } from '../../runtime/bytes.js';
import type { Configuration } from '../format/configuration.js';
import { findHashSlot, type Extent, type Pack } from '../format/manifest.js';
import { defaultPackSizes, PackWriter } from '../format/packs.js';
import type { BackupStore } from '../stores/store.js';
import { mergeSortedRuns } from './multiway-merge.js';
import { pointPackPath, type Point, type PointId } from '../format/point-file.js';
import type { PointLog } from './point-log.js';
import type { Scratch } from './scratch.js';
import type { PointSlot } from '../format/slot-table.js';
import { readRunBlocks, RunWriter, type SlotRecords } from './sorted-runs.js';

const defaultFanIn = 64;
/**
 * The merge stores the small blocks of its result uncompressed, because compressing one for each slot would
 * take most of a standby agent's CPU time. A slot has at most one small block, so these total about 64 MiB at most.
 */
const resultPackSizes = { ...defaultPackSizes, storedBytesMax: 4 * KiB };

export interface MergeOptions {
  /** Limits the result to some hash slots and their pins. */
  readonly includesHashSlot?: ((slot: number) => boolean) | undefined;
  readonly signal?: AbortSignal | undefined;
  /** The maximum number of runs in one merge. It must be at least 2. */
  readonly fanIn?: number;
}

export interface SlotChanges {
  /** The slot's state at the last point, or undefined if the slot has been removed. */
  readonly state: PointSlot | undefined;
  /** True if `places` holds all records of the slot. Otherwise it holds changed records and tombstones. */
  readonly isWhole: boolean;
  readonly places: readonly Extent[];
}

/** The net changes, in the pack format of a backup. A PackReader reads them from `store` and `packs`. */
export interface MergedChanges {
  readonly store: BackupStore;
  readonly packs: readonly Pack[];
  /** The slots that any of the points lists or removes. */
  readonly slots: ReadonlyMap<number, SlotChanges>;
  /** The last of the merged points. */
  readonly point: Point;
  /** The highest cluster level that any of the points needs. */
  readonly level: number;
  /** The configuration at the last point, unless none of the points stores one. */
  readonly configuration: Configuration | undefined;
}

/**
 * Merges the points that follow `after`, up to number `last`. Rejects with UnreadablePoint for the
 * first of them that is missing or damaged. The result is valid until `scratch` is disposed of.
 */
export async function mergeChanges(
  log: PointLog,
  after: PointId,
  last: number,
  scratch: Scratch,
  options: MergeOptions = {},
): Promise<MergedChanges> {
  const download = async ({ number, packs }: Point): Promise<void> => {
    for (const pack of packs) {
      options.signal?.throwIfAborted();
      await scratch.write(pointPackPath(number, pack.sha256), await log.readPack(number, pack));
    }
  };
  const merger = new PointMerger(scratch, options);
  let point: Point | undefined;
  let configuration: Configuration | undefined;
  let level = 0;
  for await (point of log.walk(after, last, download)) {
    options.signal?.throwIfAborted();
    await merger.addPoint(point);
    configuration = point.configuration ?? configuration;
    level = Math.max(level, point.level);
  }
  if (point === undefined) throw new RangeError('there is no point to merge');
  const store = scratch.overlay(log.store);
  return { ...(await merger.finish(last)), store, point, level, configuration };
}

/** A sorted run in the temporary space. */
interface LocalRun {
  /** The number of the run's point. A merged run has the number of the newest point in its merge. */
  readonly number: number;
  readonly packs: readonly Pack[];
  readonly blocks: readonly Extent[];
  /** The number of merges that the run's records have passed through. */
  readonly tier: number;
  /** True for the last of the runs that share `packs`. Once it is merged, the packs can be removed. */
  readonly ownsPacks: boolean;
}

class PointMerger {
  private readonly scratch: Scratch;
  private readonly options: MergeOptions;
  private readonly fanIn: number;
  /** The runs that remain to be merged, oldest first. */
  private readonly runs: LocalRun[] = [];
  private readonly states = new Map<number, PointSlot | undefined>();
  /** Maps a slot to the last point that has copied or removed it. */
  private readonly replacedAt = new Map<number, number>();

  constructor(scratch: Scratch, options: MergeOptions) {
    this.scratch = scratch;
    this.options = options;
    this.fanIn = options.fanIn ?? defaultFanIn;
  }

  async addPoint({ number, slots, removedSlots, copiedSlots, packs, runs }: Point): Promise<void> {
    for (const slot of [...removedSlots, ...copiedSlots]) this.replacedAt.set(slot, number);
    for (const slot of removedSlots) this.states.set(slot, undefined);
    for (const state of slots)
      if (this.options.includesHashSlot?.(findHashSlot(state)) !== false)
        this.states.set(state.slot, state);
      // The slot number of a removed pin can be reused for a pin of an excluded hash slot.
      else if (state.pin !== undefined) this.states.set(state.slot, undefined);
    for (const blocks of runs) {
      this.runs.push({ number, packs, blocks, tier: 0, ownsPacks: blocks === runs.at(-1) });
      while (this.runs.at(-this.fanIn)?.tier === this.runs.at(-1)?.tier)
        await this.mergeNewestRuns(number);
    }
  }

  /** Merges all remaining runs into blocks that each belong to one slot, as those of a backup do. */
  async finish(number: number): Promise<Pick<MergedChanges, 'packs' | 'slots'>> {
    while (this.runs.length > this.fanIn) await this.mergeNewestRuns(number);
    const slots = new Map<number, SlotChanges & { readonly places: Extent[] }>();
    for (const [slot, state] of this.states)
      slots.set(slot, { state, isWhole: this.replacedAt.has(slot), places: [] });
    const packs: Pack[] = [];
    const writer = new PackWriter(this.scratch, packs, resultPackSizes);
    const merged = this.consumeRuns(this.runs, (slot) => !this.replacedAt.has(slot));
    for await (const { slot, records } of merged)
      slots.get(slot)?.places.push(await writer.writeBlock(records));
    await writer.flushPack();
    return { packs, slots };
  }

  private async mergeNewestRuns(number: number): Promise<void> {
    const inputs = this.runs.splice(-this.fanIn);
    const writer = new RunWriter(this.scratch, number);
    await writer.writeRun(this.consumeRuns(inputs, () => true));
    const { packs, runs } = await writer.finish();
    const tier = (inputs[0]?.tier ?? 0) + 1;
    this.runs.push({ number, packs, blocks: runs.flat(), tier, ownsPacks: true });
  }

  /** Yields the merged records of some runs, and then frees the space of those runs. */
  private async *consumeRuns(
    runs: readonly LocalRun[],
    keepsTombstones: (slot: number) => boolean,
  ): AsyncGenerator<SlotRecords, void> {
    const inputs = runs.map((run) => ({
      blocks: readRunBlocks(this.scratch, run, run.blocks),
      includesSlot: (slot: number) =>
        this.states.get(slot) !== undefined && run.number >= (this.replacedAt.get(slot) ?? 0),
    }));
    for await (const part of mergeSortedRuns(inputs, keepsTombstones)) {
      this.options.signal?.throwIfAborted();
      yield part;
    }
    for (const { number, packs } of runs.filter(({ ownsPacks }) => ownsPacks))
      for (const { sha256 } of packs) this.scratch.remove(pointPackPath(number, sha256));
  }
}
