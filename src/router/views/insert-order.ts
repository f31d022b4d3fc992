/**
 * Decides which keys a range over several shards may return while other clients create keys.
 *
 * The shards are read at different moments, so one view may contain a key while another view lacks an
 * older one. A client that continued after the newer key would skip the older one. This module detects
 * that with the *double collect* of atomic snapshot algorithms. A *collect* takes a linearizable log
 * position from every shard, and starts only after the previous collect has ended. A key's *epoch* is
 * the number of the first collect that includes its creation, counted from 0.
 *
 * A collect includes everything that was committed before it began. So if key J was created before
 * key K or together with it, J's epoch is at most K's epoch plus one.
 *
 * Invariant: once a page has passed over a key of epoch e without returning it, the page returns
 * no key of epoch e - 1 or later. For example, the views of collect 2 contain `a` (epoch 2), `c`
 * (epoch 2) and `d` (epoch 0), and collect 3 reports the new key `b`. The page returns `a`. It omits
 * `c`, which may be newer than `b`. It returns `d`, which is certainly older than `b`.
 */
import { MiB } from '../../runtime/bytes.js';
import { toKeyName } from '../../shard/reads/views/recent-inserts.js';
import type { ShardView } from '../../shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../shard/reads/views/view-position.js';

/** Limits the memory in which one range tracks new keys. Beyond it, the range forgets them and restarts at epoch 0. */
const trackedBytesMax = 4 * MiB;
/** The memory that a tracked key takes besides its own bytes. */
const keyOverheadBytes = 64;

type Collect = readonly Pick<ShardView, 'position' | 'inserts'>[];

/** What a page does with a key. `reopen` ends the page before the key, and the range continues in new views. */
export type KeyAction = 'return' | 'omit' | 'reopen';

export class InsertOrder {
  /** The log positions of the latest collect. The next collect must list the keys created after them. */
  positions: readonly ViewPosition[] = [];
  /**
   * True once the current views have returned a key of epoch 0 or 1. Keys of later epochs are not
   * progress, because writers could create them as fast as the range reads them, and it would never end.
   */
  hasProgressed = false;
  private readonly reverse: boolean;
  /** The epoch of the latest collect. */
  private epoch = 0;
  /** Maps the recently created keys in the current views to their epochs. All other keys have epoch 0. */
  private readonly epochs = new Map<string, number>();
  private trackedBytes = 0;
  /** The keys that were created after the shards' current snapshots, or undefined if they are unknown. */
  private missed: readonly string[] | undefined = [];
  /** The first key of `missed` in the order of the range. */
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

  /** Switches to new `views`. `check` is the next collect, which lists the keys that they lack. */
  begin(views: Collect, check: Collect): void {
    const isFirst = this.positions.length === 0;
    this.assignEpoch(this.missed);
    const created = this.startEpoch(views);
    this.assignEpoch(created);
    this.missed = this.startEpoch(check);
    this.firstMissed = this.missed?.reduce<string | undefined>(
      (first, key) => (first === undefined || this.precedes(key, first) ? key : first),
      undefined,
    );
    // After the epochs were reset, new keys look like old ones, which the range must return. If that
    // happened on every reopening, the range of a slow client would return new keys without end. So
    // such views are used only if they have missed no key.
    const hasLostEpochs = created === undefined && !isFirst && !this.isComplete;
    this.skippedEpoch = this.missed === undefined || hasLostEpochs ? 0 : Infinity;
    this.hasProgressed = false;
  }

  /** Decides what the page does with a key. It must be called for each key of the views, in the order of the range. */
  chooseAction(key: Uint8Array): KeyAction {
    if (this.isComplete) return 'return';
    const name = toKeyName(key);
    if (this.firstMissed !== undefined && this.precedes(this.firstMissed, name))
      this.skippedEpoch = Math.min(this.skippedEpoch, this.epoch);
    const epoch = this.epochs.get(name) ?? 0;
    if (epoch + 1 < this.skippedEpoch) {
      this.hasProgressed ||= epoch <= 1;
      return 'return';
    }
    // A key of epoch 0 may be older than the call, so the range must return it.
    if (epoch === 0) return 'reopen';
    this.skippedEpoch = Math.min(this.skippedEpoch, epoch);
    return 'omit';
  }

  /** Returns whether the current views have neither missed nor omitted a key up to `key`. */
  isCompleteUpTo(key: Uint8Array): boolean {
    const { firstMissed } = this;
    if (firstMissed !== undefined && !this.precedes(toKeyName(key), firstMissed)) return false;
    return this.skippedEpoch === Infinity;
  }

  /**
   * Starts the epoch of a collect, and returns the keys created since the previous one. If those are
   * unknown, it restarts at epoch 0.
   */
  private startEpoch(collect: Collect): readonly string[] | undefined {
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

  private assignEpoch(names: readonly string[] = []): void {
    for (const name of names) {
      this.epochs.set(name, this.epoch);
      this.trackedBytes += name.length + keyOverheadBytes;
    }
  }

  private precedes(a: string, b: string): boolean {
    return this.reverse ? a > b : a < b;
  }
}
