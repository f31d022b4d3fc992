/**
 * Finds the position at which a watch starts. At that position each watched slot has exactly one
 * owner, so no slot is in transit.
 */
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import type { RangeViews } from '../router/views/range-views.js';
import { Lifetime, type EndSignal } from '../runtime/lifetime.js';
import { Semaphore } from '../runtime/semaphore.js';
import type { ViewPosition } from '../shard/reads/views/view-position.js';
import {
  findPrefixSlot,
  intersectIntervals,
  isEmptyInterval,
  prefixInterval,
  resumeInterval,
  singleKeyInterval,
  type KeyInterval,
} from '../slots/key-interval.js';
import { countSlots } from '../slots/slot-spans.js';
import { noKey, slotOf, toSlotOrPin, type Slot } from '../slots/slot.js';
import type { WatchPosition } from './resume-token.js';
import { noSlotsInTransit } from './slots-in-transit.js';
import type { WatchedKeys } from './watch-types.js';
import type { KeyValue } from '../shard/apply/command.js';

interface ListingPage {
  readonly events: readonly KeyEvent[];
  readonly done: boolean;
  /** A page without events may name the last lease or expired key that it has left out. */
  readonly passedKey?: Uint8Array | undefined;
}

/** The keys that exist at a position. The caller must close it. */
export interface Listing {
  readonly position: WatchPosition;
  /** Returns the next keys as PUT events. Rejects with KvError if the view was lost. */
  read(): Promise<ListingPage>;
  close(): void;
}

const allKeys: WatchedKeys = { key: noKey, prefix: true, keysOnly: true };

export class WatchStarts {
  private readonly views: Pick<RangeViews, 'locate' | 'open'>;
  /** Only one search for the position of all shards runs at a time. */
  private readonly searches = new Semaphore(1);
  /** The search that has not begun yet. A watch that arrives now can still use it. */
  private nextSearch: Promise<WatchPosition> | undefined;

  constructor(views: Pick<RangeViews, 'locate' | 'open'>) {
    this.views = views;
  }

  /** Returns a position after every write that was acknowledged before this call. */
  locate(keys: WatchedKeys): Promise<WatchPosition> {
    if (findHashSlot(keys) !== undefined) return this.search(keys);
    this.nextSearch ??= this.searches.run(() => {
      this.nextSearch = undefined;
      return this.search(allKeys);
    });
    return this.nextSearch;
  }

  /** Opens a view of the keys after `lastKey`, or of all. `hasKeysAfter` must hold. `RangeQuery` explains `admitString`. */
  async list(
    keys: WatchedKeys,
    call: EndSignal,
    lastKey?: Uint8Array,
    admitString?: () => void,
  ): Promise<Listing> {
    const { keysOnly } = keys;
    const query = {
      range: toInterval(keys, lastKey),
      keysOnly,
      collections: true,
      everyShard: true,
      // The keys that are created after the position reach the watch as events.
      shardSnapshots: true,
      acceptsContinuation: true,
      admitString,
    };
    const view = await this.views.open(query, call);
    return {
      position: toWatchPosition(keys, view.positions),
      read: async () => {
        const { kvs, done, passedKey = kvs.at(-1)?.key } = await view.read();
        const visible = kvs.filter(({ type }) => type !== 'lease');
        const events = visible.map((kv) => ({ kind: KeyEventKind.PUT, kv }));
        return { events, done, ...(!done && events.length === 0 && { passedKey }) };
      },
      close: () => {
        view.close();
      },
    };
  }

  /** Reads the latest version of an expanded string, as `ViewQuery.stringId` describes. */
  async readWithMetadata(key: Uint8Array, stringId: Uint8Array): Promise<KeyValue | undefined> {
    const query = { range: singleKeyInterval(key), stringId, shardSnapshots: true };
    const view = await this.views.open(query, new Lifetime());
    return view.readFirstAndClose();
  }

  private async search(keys: WatchedKeys): Promise<WatchPosition> {
    return toWatchPosition(keys, await this.views.locate(toInterval(keys), new Lifetime()));
  }
}

/** Returns the hash slot of all watched keys, or undefined for a prefix without a hash tag. */
export function findHashSlot({ key, prefix }: WatchedKeys): Slot | undefined {
  return prefix ? findPrefixSlot(key) : slotOf(key);
}

/** Returns whether a watched key can follow `lastKey` in key order. */
export function hasKeysAfter(keys: WatchedKeys, lastKey: Uint8Array | undefined): boolean {
  return !isEmptyInterval(toInterval(keys, lastKey));
}

function toInterval({ key, prefix }: WatchedKeys, lastKey?: Uint8Array): KeyInterval {
  const all = prefix ? prefixInterval(key) : singleKeyInterval(key);
  // The last key comes from the client's token, so it must not widen the permitted interval.
  return lastKey === undefined ? all : intersectIntervals(all, resumeInterval(all, lastKey, false));
}

function toWatchPosition(keys: WatchedKeys, views: readonly ViewPosition[]): WatchPosition {
  const slots = views.flatMap((view) => view.slots);
  const only = findHashSlot(keys) !== undefined && countSlots(slots) === 1 ? slots[0] : undefined;
  const followed = views.filter((view) => only === undefined || view.slots.length > 0);
  return {
    slot: only && toSlotOrPin(only.first),
    shards: followed.map(({ shard, generation, index }) => ({ shard, generation, index })),
    inTransit: noSlotsInTransit,
  };
}
