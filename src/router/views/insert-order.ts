/**
 * Orders the keys that are created while a range runs, by the double collect of snapshot algorithms.
 * A *collect* takes a linearizable position from every shard, and starts after the previous one has
 * ended. A key's *epoch* is the number of the first collect that includes its creation, counted from 0.
 *
 * A collect includes all that was committed before it began. So if J was created before K or with it,
 * J's epoch is at most K's plus one.
 *
 * Invariant (D550): after passing a key of epoch e without returning it, a page returns no key of
 * epoch e - 1 or later. For example, the views of collect 2 hold `a` (epoch 2), `c` (2) and `d` (0),
 * and collect 3 reports `b`. The page returns `a`, omits `c`, which may be newer than `b`, and returns `d`.
 */
import { MiB } from '../../bytes.js';
import { toKeyName } from '../../shard/reads/views/recent-inserts.js';
import type { ShardView } from '../../shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../shard/reads/views/view-position.js';

/** Limits the memory for the keys of one range. Beyond it, the epochs start again at 0. */
const trackedBytesMax = 4 * MiB;
/** The memory that a tracked key takes besides its own bytes. */
const keyOverheadBytes = 64;

type Collect = readonly Pick<ShardView, 'position' | 'inserts'>[];

/** What a page does with a key. With `reopen` it ends before the key, and the range needs new views. */
export type Verdict = 'return' | 'omit' | 'reopen';

export class InsertOrder {
  /** The positions of the latest collect. The next one must list the inserts after them. */
  positions: readonly ViewPosition[] = [];
  /**
   * True once the current views have returned a key of epoch 0 or 1. Later keys do not count, because
   * writers can supply them for ever.
   */
  hasProgressed = false;
  private readonly reverse: boolean;
  /** The epoch of the latest collect. */
  private epoch = 0;
  /** The epochs above 0 of the keys in the current views. */
  private readonly epochs = new Map<string, number>();
  private trackedBytes = 0;
  /** The keys that were created after the shards' current snapshots, or undefined if they are unknown. */
  private missed: readonly string[] | undefined = [];
  private firstMissed: string | undefined;
  /** The lowest epoch among the keys that the current views have passed without returning them. */
  private skippedEpoch = Infinity;

  constructor(reverse: boolean) {
    this.reverse = reverse;
  }

  /** True if the current views have missed nothing, so that all their keys will be returned. */
  get isComplete(): boolean {
    return this.missed?.length === 0;
  }

  /** Starts to judge the keys of `views`. `check` is the collect that followed them. */
  begin(views: Collect, check: Collect): void {
    const isFirst = this.positions.length === 0;
    this.track(this.missed);
    const created = this.advance(views);
    this.track(created);
    this.missed = this.advance(check);
    this.firstMissed = this.missed?.reduce<string | undefined>(
      (first, key) => (first === undefined || this.precedes(key, first) ? key : first),
      undefined,
    );
    // Views without epochs cannot omit keys. If a slow client got such views each time, its range
    // would follow the writers for ever, so they are read only if they are complete.
    const hasLostEpochs = created === undefined && !isFirst && !this.isComplete;
    this.skippedEpoch = this.missed === undefined || hasLostEpochs ? 0 : Infinity;
    this.hasProgressed = false;
  }

  /** Must be called for each key of the views, in the order of the range. */
  judge(key: Uint8Array): Verdict {
    if (this.isComplete) return 'return';
    const name = toKeyName(key);
    if (this.firstMissed !== undefined && this.precedes(this.firstMissed, name))
      this.skippedEpoch = Math.min(this.skippedEpoch, this.epoch);
    const epoch = this.epochs.get(name) ?? 0;
    if (epoch + 1 < this.skippedEpoch) {
      this.hasProgressed ||= epoch <= 1;
      return 'return';
    }
    // A key of epoch 0 may be older than the call, so the range must return it (D551).
    if (epoch === 0) return 'reopen';
    this.skippedEpoch = Math.min(this.skippedEpoch, epoch);
    return 'omit';
  }

  /** Returns the keys that a collect has added. If they are unknown, that collect becomes epoch 0 (D552). */
  private advance(collect: Collect): readonly string[] | undefined {
    const generations = new Map(this.positions.map(({ shard, generation }) => [shard, generation]));
    const isContinuous = collect.every(
      ({ position, inserts }) =>
        inserts?.hasGap === false && generations.get(position.shard) === position.generation,
    );
    this.positions = collect.map(({ position }) => position);
    if (isContinuous && this.trackedBytes <= trackedBytesMax) {
      this.epoch++;
      return collect.flatMap(({ inserts }) => inserts?.keys.map(toKeyName) ?? []);
    }
    this.epoch = 0;
    this.epochs.clear();
    this.trackedBytes = 0;
    return undefined;
  }

  private track(names: readonly string[] = []): void {
    for (const name of names) {
      this.epochs.set(name, this.epoch);
      this.trackedBytes += name.length + keyOverheadBytes;
    }
  }

  private precedes(a: string, b: string): boolean {
    return this.reverse ? a > b : a < b;
  }
}
