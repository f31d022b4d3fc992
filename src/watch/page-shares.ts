/**
 * Divides a page of a shard's history among the subscriptions of a node. The work depends on the
 * number of events, and not on the number of watchers.
 */
import type { KeyEvent } from '../../proto/messages.js';
import { isKeyChange, isMark, type Mark, type PieceMark } from '../shard/history/shard-event.js';
import type { EventPage } from './event-source.js';
import { measureEvent, toKeyEvent } from './key-events.js';
import type { PrefixTree } from '../shard/history/prefix-tree.js';
import type { Subscription } from './subscriptions.js';

/** One subscription's events of one log entry, with the entry's marks (slot moves, pins and flushes). */
export interface TrackEntry {
  readonly index: number;
  readonly events: KeyEvent[];
  readonly marks: readonly Mark[];
  /** This is set if the entry applies a piece of a large transaction. */
  readonly piece: PieceMark | undefined;
  bytes: number;
}

/** One watcher's part of a page. It can be dropped at any time, and read again. */
export interface TrackPage {
  readonly entries: readonly TrackEntry[];
  /** The number of entries that have been delivered. */
  delivered: number;
  readonly through: number;
  /** If the page reaches a read index, this is the track's `round` at the time of the request. */
  readonly confirmedRound: number | undefined;
}

export class PageShares<T> {
  private readonly through: number;
  /** The entries with marks or a last piece, without their events. Every subscription needs them. */
  private readonly marked: TrackEntry[] = [];
  private readonly shares = new Map<Subscription<T>, TrackEntry[]>();

  constructor(
    shard: number,
    { generation, entries, through }: EventPage,
    tree: PrefixTree<Subscription<T>>,
  ) {
    this.through = through;
    for (const { index, events } of entries) {
      const origin = { shard, generation, index };
      const marks = events.filter(isMark);
      const piece = events.find((event) => event.kind === 'piece');
      for (const change of events.filter(isKeyChange)) {
        // All watchers share one event object with the value and one without, so each is encoded only once.
        const variants: KeyEvent[] = [];
        tree.some(change.key, (subscription) => {
          const { keysOnly } = subscription;
          const event = (variants[Number(keysOnly)] ??= toKeyEvent(change, keysOnly, origin));
          const entry = this.getEntry(subscription, index, marks, piece);
          entry.events.push(event);
          entry.bytes += measureEvent(event);
          return false;
        });
      }
      if (marks.length === 0 && piece?.isLast !== true) continue;
      for (const subscription of this.shares.keys())
        this.getEntry(subscription, index, marks, piece);
      this.marked.push({ index, events: [], marks, piece, bytes: 0 });
    }
  }

  get hasMarks(): boolean {
    return this.marked.length > 0;
  }

  /** The subscriptions that have events in this page. */
  get subscriptions(): readonly Subscription<T>[] {
    return [...this.shares.keys()];
  }

  /** Returns the page of a watcher that has all events up to the log index `after`. */
  createPage(
    subscription: Subscription<T>,
    after: number,
    confirmedRound: number | undefined,
  ): TrackPage {
    const entries = this.shares.get(subscription) ?? this.marked;
    const next = entries.findIndex(({ index }) => index > after);
    const delivered = next < 0 ? entries.length : next;
    return { entries, delivered, through: this.through, confirmedRound };
  }

  private getEntry(
    subscription: Subscription<T>,
    index: number,
    marks: readonly Mark[],
    piece: PieceMark | undefined,
  ): TrackEntry {
    const entries = this.shares.get(subscription) ?? [...this.marked];
    const last = entries.at(-1);
    if (last?.index === index) return last;
    const entry = { index, events: [], marks, piece, bytes: 0 };
    entries.push(entry);
    this.shares.set(subscription, entries);
    return entry;
  }
}
