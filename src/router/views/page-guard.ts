/**
 * Keeps a range over several shards from skipping keys, with optimistic concurrency control, so writers
 * never wait for it. After opening a view (a snapshot) of each shard, the guard validates the views: it
 * asks each shard which keys it has created since. insert-order.ts then decides how far the views are
 * safe to read, and the range continues from there in new views.
 *
 * The validation can fail indefinitely, for example if each new key sorts before all others. The guard
 * then falls back to a fixed bound. It looks up the last key of the range, called the *horizon*, opens
 * new views, and reads them up to that key without validation.
 *
 * Invariant: views that are opened after the horizon was read contain every key that was created
 * before the horizon or together with it. So the fallback skips nothing either, provided that keys are
 * created in the order of the range.
 */
import type { ShardView, ViewQuery } from '../../shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../shard/reads/views/view-position.js';
import { resumeInterval } from '../../slots/key-interval.js';
import { keySuccessor } from '../../slots/pins.js';
import { countSlots } from '../../slots/slot-spans.js';
import { InsertOrder, type KeyAction } from './insert-order.js';

/** A range falls back to the horizon after this many consecutive sets of views have made no progress. */
export const stalledViewsMax = 4;

export interface ViewOpener {
  /**
   * Opens views that cover each slot exactly once. Each lists the keys that its shard has created after
   * its position in `since`.
   */
  open(query: ViewQuery, since: readonly ViewPosition[]): Promise<readonly ShardView[]>;
  /**
   * Opens new views without validating them, and returns their first key. If the query accepts a
   * continuation, that may be a key which the views leave out, because the first other one may be far away.
   */
  findFirstKey(query: ViewQuery): Promise<Uint8Array | undefined>;
}

export class PageGuard {
  private readonly opener: ViewOpener;
  private query: ViewQuery;
  /** This is undefined if the current views need no validation. */
  private order: InsertOrder | undefined;
  private lastKey: Uint8Array | undefined;
  private stalledViews = 0;

  constructor(opener: ViewOpener, query: ViewQuery) {
    this.opener = opener;
    this.query = query;
  }

  /** True if the current views may be replaced before their end. */
  get mayReopen(): boolean {
    return this.order?.isComplete === false;
  }

  /** Opens the first views. Rejects with KvError. */
  open(): Promise<readonly ShardView[]> {
    return this.openValidated(this.query);
  }

  /**
   * Decides what the page does with a key. It must be called for each key of the current views, in the
   * order of the range.
   */
  chooseAction(key: Uint8Array): KeyAction {
    const action = this.order?.chooseAction(key) ?? 'return';
    if (action === 'return') this.lastKey = key;
    return action;
  }

  /**
   * Returns whether a reader may continue after a key that the current views have left out. It may not
   * if it would skip a key that the views have missed.
   */
  mayContinueAfter(passedKey: Uint8Array): boolean {
    return this.order?.isCompleteUpTo(passedKey) ?? true;
  }

  /** Opens views of the keys after the last one that was returned. Rejects with KvError. */
  reopen(): Promise<readonly ShardView[]> {
    const { range, reverse = false } = this.query;
    if (this.lastKey !== undefined)
      this.query = { ...this.query, range: resumeInterval(range, this.lastKey, reverse) };
    this.stalledViews = this.order?.hasProgressed === true ? 0 : this.stalledViews + 1;
    if (this.stalledViews === stalledViewsMax) return this.openToHorizon();
    // Omitted keys would count toward the limit of their shard, whose view would then end too early.
    return this.openValidated({ ...this.query, limit: Infinity });
  }

  private async openValidated(query: ViewQuery): Promise<readonly ShardView[]> {
    const views = await this.opener.open(query, this.order?.positions ?? []);
    const positions = views.map(({ position }) => position);
    if (isSingleMoment(positions)) {
      this.order = undefined;
      return views;
    }
    const check = await this.opener
      .open({ range: query.range, limit: 0 }, positions)
      .catch((error: unknown) => {
        closeAll(views);
        throw error;
      });
    closeAll(check);
    const asked = new Set(positions.map(({ shard }) => shard));
    // A node without a watch history never lists inserts, so a retry is useless.
    if (check.some(({ position, inserts }) => asked.has(position.shard) && inserts === undefined)) {
      closeAll(views);
      return this.openToHorizon();
    }
    this.order ??= new InsertOrder(query.reverse ?? false);
    this.order.begin(views, check);
    return views;
  }

  private async openToHorizon(): Promise<readonly ShardView[]> {
    const { opener, query } = this;
    const { range, reverse = false } = query;
    this.order = undefined;
    const backwards = { ...query, reverse: !reverse, keysOnly: true, limit: 1 };
    const horizon = await opener.findFirstKey(backwards);
    if (horizon === undefined) return [];
    const bound = reverse ? { start: Buffer.from(horizon) } : { end: keySuccessor(horizon) };
    return opener.open({ ...query, range: { ...range, ...bound } }, []);
  }
}

/**
 * Returns true if the views show one point in time, and so need no validation. A single shard is not
 * always enough: a slot that is locked for two-phase commit may still lack a committed transaction,
 * while another slot already has a later write.
 */
function isSingleMoment(positions: readonly ViewPosition[]): boolean {
  return (
    positions.length === 1 &&
    positions.every(({ hasLocks, slots }) => !hasLocks || countSlots(slots) === 1)
  );
}

function closeAll(views: readonly ShardView[]): void {
  for (const view of views) view.close();
}
