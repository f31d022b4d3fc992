/**
 * Keeps a range over several shards from skipping keys, by optimistic concurrency control. Once the
 * views are open, it asks each shard which keys they have missed. insert-order.ts then decides how
 * far they can be read, and the range continues in new views. Writers never wait for it.
 *
 * That check can fail for ever, for example if each new key precedes all others. The range then finds
 * its last key, the *horizon*, and reads up to that key from views that it opens afterwards.
 *
 * Invariant (D553): these views hold every key that was created before the horizon or with it. So
 * they still skip nothing if keys are created in the order of the range.
 */
import type { ShardView, ViewQuery } from '../../shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../shard/reads/views/view-position.js';
import { resumeInterval } from '../../slots/key-interval.js';
import { keySuccessor } from '../../slots/pins.js';
import { countSlots } from '../../slots/slot-spans.js';
import { InsertOrder, type Verdict } from './insert-order.js';

/** A range turns to the horizon after this many sets of views in a row have made no progress. */
export const stalledViewsMax = 4;

export interface ViewOpener {
  /** Opens views with one owner for each slot, which list their inserts after the positions `since`. */
  open(query: ViewQuery, since: readonly ViewPosition[]): Promise<readonly ShardView[]>;
  /** Returns the first key of new views, without any check. */
  findFirstKey(query: ViewQuery): Promise<Uint8Array | undefined>;
}

export class PageGuard {
  private readonly opener: ViewOpener;
  private query: ViewQuery;
  /** Undefined if the current views need no check. */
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
    return this.openChecked(this.query);
  }

  /** Must be called for each key of the current views, in the order of the range. */
  judge(key: Uint8Array): Verdict {
    const verdict = this.order?.judge(key) ?? 'return';
    if (verdict === 'return') this.lastKey = key;
    return verdict;
  }

  /** Opens views of the keys after the last one that was returned. Rejects with KvError. */
  reopen(): Promise<readonly ShardView[]> {
    const { range, reverse = false } = this.query;
    if (this.lastKey !== undefined)
      this.query = { ...this.query, range: resumeInterval(range, this.lastKey, reverse) };
    this.stalledViews = this.order?.hasProgressed === true ? 0 : this.stalledViews + 1;
    if (this.stalledViews === stalledViewsMax) return this.openToHorizon();
    // Omitted keys would count toward the limit of their shard, whose view would then end too early.
    return this.openChecked({ ...this.query, limit: Infinity });
  }

  private async openChecked(query: ViewQuery): Promise<readonly ShardView[]> {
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
    // A node of release 0.4.0, or one without a history, never lists inserts, so a retry is useless.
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
 * Returns true if the views can have missed nothing. Even within one shard, a locked slot may lack a
 * committed transaction while another slot holds a later write (D554).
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
