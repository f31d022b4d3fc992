/** Merges the views of several shards into one sequence in key order. */
import { KiB, MiB } from '../../runtime/bytes.js';
import { unavailableError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { KeyValue } from '../../shard/apply/command.js';
import { MergeHeap } from '../../shard/reads/views/merge-heap.js';
import {
  countPageBytes,
  type ShardView,
  type ViewPage,
  type ViewQuery,
  isAnnouncement,
} from '../../shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../shard/reads/views/view-position.js';
import type { PageGuard } from './page-guard.js';
import type { Permit, ViewPermits } from './view-permits.js';

export const pageBytesMax = 256 * KiB;
/** The shards of one call share this much buffer memory, but each gets at least the minimum. */
const bufferBytes = 2 * MiB;
const shardPageBytesMin = 8 * KiB;

interface ShardSource {
  readonly view: ShardView;
  /** The buffered keys in reverse order, so that the next key is the last element. */
  buffer: KeyValue[];
  /** The key that the shard's latest, empty page has reached. It takes part in the merge like a buffered key. */
  passedKey?: Uint8Array | undefined;
  isDone: boolean;
  /** Limits the size of the next read, and doubles after each read. It starts low if the view may soon be replaced. */
  readAheadBytes: number;
}

export class RangeView {
  /** The log positions of the initial views. With a guard, the returned keys may come from later views. */
  readonly positions: readonly ViewPosition[];
  /** True if the next page comes from new views. */
  needsNewViews = false;
  private sources: readonly ShardSource[];
  private heap: MergeHeap<ShardSource>;
  private readonly reverse: boolean;
  private readonly acceptsContinuation: boolean;
  private readonly guard: PageGuard | undefined;
  private readonly clock: Clock;
  private keysLeft: number;
  private isClosed = false;
  private permit: Permit | undefined;
  private releasePermit = (): void => undefined;

  /** Without a guard, the pages hold exactly the keys of `views`. */
  constructor(views: readonly ShardView[], query: ViewQuery, clock: Clock, guard?: PageGuard) {
    this.positions = views.map(({ position }) => position);
    this.sources = toSources(views, guard?.mayReopen === true ? shardPageBytesMin : pageBytesMax);
    this.reverse = query.reverse ?? false;
    this.heap = new MergeHeap(this.reverse);
    this.acceptsContinuation = query.acceptsContinuation ?? false;
    this.guard = guard;
    this.keysLeft = query.limit ?? Infinity;
    this.clock = clock;
  }

  /** Holds a permit until `close`, so that it also covers the last page while that is being sent. */
  hold(permit: Permit, permits: ViewPermits): void {
    this.permit = permit;
    permit.idleSinceMs = this.clock.monotonicMs();
    permit.onRevoked = () => {
      this.close();
    };
    this.releasePermit = () => {
      permits.release(permit);
    };
  }

  /**
   * Reads a page from each shard that has none buffered, and returns whether all have ended. Rejects
   * like `read`.
   */
  async fill(): Promise<boolean> {
    const share = Math.floor(bufferBytes / this.sources.length);
    const bytesMax = Math.min(pageBytesMax, Math.max(shardPageBytesMin, share));
    const fillSource = async (source: ShardSource): Promise<void> => {
      const { kvs, done, passedKey } = await source.view.read(
        Math.min(bytesMax, source.readAheadBytes),
      );
      source.readAheadBytes *= 2;
      source.buffer = kvs.toReversed();
      if (this.acceptsContinuation) source.passedKey = passedKey;
      source.isDone = done;
      this.enqueue(source);
    };
    try {
      if (this.needsNewViews && this.guard !== undefined) await this.reopen(this.guard);
      await Promise.all(this.sources.filter(needsPage).map(fillSource));
    } catch (error) {
      this.close();
      throw error;
    }
    return this.sources.every(({ isDone }) => isDone);
  }

  /** Returns the first key with its value, or undefined if the view is empty. */
  async readFirstAndClose(): Promise<KeyValue | undefined> {
    return (await this.readFirstPageAndClose()).kvs[0];
  }

  /** Returns the first key that the view returns or reports as passed, or undefined if there is none. */
  async findFirstKeyAndClose(): Promise<Uint8Array | undefined> {
    const { kvs, passedKey } = await this.readFirstPageAndClose();
    return kvs[0]?.key ?? passedKey;
  }

  /** Returns the next page. Rejects with KV_UNAVAILABLE if the view was lost or revoked. */
  async read(): Promise<ViewPage> {
    if (this.isClosed) throw viewLostError('it was not read for too long');
    const { permit } = this;
    if (permit !== undefined) permit.idleSinceMs = undefined;
    const hasAllKeys = await this.fill();
    const page = this.sources.some(needsPage) ? { kvs: [] } : this.mergeBuffers();
    if (permit !== undefined) {
      permit.idleSinceMs = this.clock.monotonicMs();
      permit.pageFactor = Math.max(1, Math.round(countBytes(page.kvs) / pageBytesMax));
    }
    const done = this.keysLeft === 0 || (hasAllKeys && this.heap.isEmpty && !this.needsNewViews);
    return { ...page, done };
  }

  countBufferedBytes(): number {
    return countBytes(this.sources.flatMap(({ buffer }) => buffer));
  }

  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.closeSources();
    this.releasePermit();
  }

  private async readFirstPageAndClose(): Promise<ViewPage> {
    try {
      for (;;) {
        const page = await this.read();
        if (page.done || page.kvs.length > 0 || page.passedKey !== undefined) return page;
      }
    } finally {
      this.close();
    }
  }

  private closeSources(): void {
    for (const source of this.sources) {
      source.view.close();
      source.buffer = [];
    }
  }

  private async reopen(guard: PageGuard): Promise<void> {
    this.closeSources();
    this.sources = toSources(await guard.reopen(), shardPageBytesMin);
    this.heap = new MergeHeap(this.reverse);
    this.needsNewViews = false;
    if (!this.isClosed) return;
    this.closeSources();
    throw viewLostError('it was closed');
  }

  private mergeBuffers(): Omit<ViewPage, 'done'> {
    const kvs: KeyValue[] = [];
    for (let bytes = 0; bytes < pageBytesMax && this.keysLeft > 0;) {
      const source = this.heap.pop();
      if (source?.passedKey !== undefined) {
        const { passedKey } = source;
        source.passedKey = undefined;
        this.needsNewViews = this.guard?.mayContinueAfter(passedKey) === false;
        return kvs.length > 0 || this.needsNewViews ? { kvs } : { kvs, passedKey };
      }
      const kv = source?.buffer.pop();
      if (source === undefined || kv === undefined || isAnnouncement(kv)) break;
      const action = this.guard?.chooseAction(kv.key) ?? 'return';
      this.needsNewViews = action === 'reopen';
      if (this.needsNewViews) break;
      if (action === 'return') {
        kvs.push(kv);
        this.keysLeft--;
      }
      // Stop if this shard's buffer is empty, because its next key is unknown and may precede all others.
      bytes = needsPage(source) ? Infinity : bytes + countPageBytes(kv);
      this.enqueue(source);
    }
    return { kvs };
  }

  private enqueue(source: ShardSource): void {
    const next = source.buffer.at(-1)?.key ?? source.passedKey;
    if (next !== undefined) this.heap.push(source, next);
  }
}

function toSources(views: readonly ShardView[], readAheadBytes: number): readonly ShardSource[] {
  return views.map((view) => ({ view, buffer: [], isDone: false, readAheadBytes }));
}

function countBytes(kvs: readonly KeyValue[]): number {
  return kvs.reduce((sum, kv) => sum + countPageBytes(kv), 0);
}

function needsPage({ buffer, passedKey, isDone }: ShardSource): boolean {
  return buffer.length === 0 && passedKey === undefined && !isDone;
}

export function viewLostError(reason: string): KvError {
  return unavailableError(
    `the view of a shard has ended, because ${reason}: continue after the last key`,
  );
}
