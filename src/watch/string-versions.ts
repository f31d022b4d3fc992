/**
 * Supplies the values of expanded strings to the watchers of a node. Their events hold only deltas,
 * because a SETBIT must not cost a copy of its bitmap.
 *
 * The node caches the versions that it has recently sent. An event's value is normally the cached
 * previous version plus the event's delta. Without that version, string-rebuild.ts rebuilds the value.
 *
 * Invariant: an event has exactly the value of its revision, or else its watcher is reset.
 */
import type { KeyEvent } from '../../proto/messages.js';
import { toMapKey } from '../runtime/bytes.js';
import { Semaphore } from '../runtime/semaphore.js';
import { collectionIdBytes } from '../shard/values/element-codec.js';
import { readStringLength } from '../shard/values/string/chunk-codec.js';
import {
  applyRanges,
  decodeDelta,
  readStringVersion,
} from '../shard/values/string/string-delta.js';
import { lacksValue, type StringChange } from './key-events.js';
import { rebuildString, type StringSources } from './string-rebuild.js';

/** Each rebuild holds up to two copies of its string, so only this many run at once. */
const rebuildsMax = 4;

interface CachedVersion {
  /** Resolves to undefined if the version is lost. */
  readonly content: Promise<Buffer | undefined>;
  readonly bytes: number;
  wasUsed: boolean;
  /** The latest event with this version. Watchers share it, so that it is encoded only once. */
  event?: KeyEvent;
}

function nameVersion({ key, value }: StringChange, version: number): string {
  return `${version} ${toMapKey(value.subarray(0, collectionIdBytes))}${toMapKey(key)}`;
}

export class StringVersions {
  private readonly sources: StringSources;
  private readonly bytesMax: number;
  /** The oldest version comes first. The newest is kept even if it exceeds `bytesMax`. */
  private readonly cache = new Map<string, CachedVersion>();
  private cachedBytes = 0;
  /** The queue is bounded, because each watcher has at most one rebuild in it. */
  private readonly rebuilds = new Semaphore(rebuildsMax);

  constructor(sources: StringSources, bytesMax: number) {
    this.sources = sources;
    this.bytesMax = bytesMax;
  }

  /** Returns the event with its value, or undefined if that value is lost. Rejects with KvError. */
  async completeEvent(event: KeyEvent): Promise<KeyEvent | undefined> {
    if (!lacksValue(event)) return event;
    const { change } = event;
    const name = nameVersion(change, readStringVersion(change.value));
    const shared = this.cache.get(name);
    let cached = shared ?? this.addVersion(name, change);
    let value = await cached.content;
    if (value === undefined && shared !== undefined) {
      // The shared rebuild has failed. Another watcher may have started it from an earlier event
      // that has left the history, so it is tried again from this event.
      cached = this.cache.get(name) ?? this.addVersion(name, change);
      value = await cached.content;
    }
    if (value === undefined) return undefined;
    cached.wasUsed = true;
    const { key, revision, expiresAtMs } = change;
    if (cached.event?.kv?.revision !== revision || cached.event.kv.expiresAtMs !== expiresAtMs)
      cached.event = { kind: event.kind, kv: { key, value, revision, expiresAtMs } };
    return cached.event;
  }

  /** Drops the versions that no event has needed since the previous call. */
  dropUnused(): void {
    for (const [name, cached] of this.cache)
      if (cached.wasUsed) cached.wasUsed = false;
      else this.drop(name, cached);
  }

  clear(): void {
    this.cache.clear();
    this.cachedBytes = 0;
  }

  private addVersion(name: string, change: StringChange): CachedVersion {
    const bytes = readStringLength(change.value);
    const cached = { content: this.buildContent(change), bytes, wasUsed: true };
    this.cachedBytes += bytes;
    for (const [oldest, other] of this.cache) {
      if (this.cachedBytes <= this.bytesMax) break;
      this.drop(oldest, other);
    }
    this.cache.set(name, cached);
    const drop = (): void => this.drop(name, cached);
    cached.content.then((content) => content ?? drop(), drop);
    return cached;
  }

  private drop(name: string, cached: CachedVersion): void {
    if (this.cache.get(name) !== cached) return;
    this.cache.delete(name);
    this.cachedBytes -= cached.bytes;
  }

  private async buildContent(change: StringChange): Promise<Buffer | undefined> {
    const delta = decodeDelta(change.value);
    const previous =
      delta && (await this.cache.get(nameVersion(change, delta.previousVersion))?.content);
    if (delta === undefined || previous === undefined)
      return this.rebuilds.run(() => rebuildString(this.sources, change));
    const content = Buffer.concat([previous], readStringLength(change.value));
    applyRanges(content, delta.ranges);
    return content;
  }
}
