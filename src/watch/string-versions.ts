/**
 * Supplies the values of expanded strings to the watchers of a node. The history holds only their
 * version ids, because a SETBIT must not cost a copy of its bitmap. The node reads the present string
 * once for all watchers, and rebuilds the version of each event from the string's undo log.
 *
 * Invariant (D435): an event has exactly the value of its revision. If that version is gone, the
 * watcher is reset. For example, that happens to a watcher that is 1,000 SETBITs behind.
 */
import type { KeyEvent } from '../../proto/messages.js';
import type { KeyValue } from '../shard/apply/command.js';
import { collectionIdBytes } from '../shard/values/element-codec.js';
import { toMapKey } from '../shard/values/packed.js';
import { readStringLength } from '../shard/values/string/chunk-codec.js';
import { rebuildVersion } from '../shard/values/string/undo-log.js';
import type { WatchStarts } from './watch-starts.js';

interface CachedString {
  readonly reading: Promise<KeyValue | undefined>;
  /** The read began after this revision was committed. */
  readonly afterRevision: number;
  readonly bytes: number;
  wasUsed: boolean;
  /** The latest completed event. Watchers share it, so that it is built and encoded only once. */
  latest?: KeyEvent;
}

function buildCacheKey(key: Uint8Array, versionId: Uint8Array): string {
  return toMapKey(versionId.subarray(0, collectionIdBytes)) + toMapKey(key);
}

export class StringVersions {
  private readonly reader: Pick<WatchStarts, 'readWithMetadata'>;
  private readonly bytesMax: number;
  /** The strings by collection id and key, in the order in which they were read. */
  private readonly cache = new Map<string, CachedString>();

  constructor(reader: StringVersions['reader'], bytesMax: number) {
    this.reader = reader;
    this.bytesMax = bytesMax;
  }

  /** Returns the event with its value, or undefined if that version is gone. Rejects with KvError. */
  async completeEvent(event: KeyEvent): Promise<KeyEvent | undefined> {
    if (event.kv?.type !== 'string') return event;
    const { key, revision, expiresAtMs, value: versionId } = event.kv;
    const [cached, present] = await this.readStringSince(key, revision, versionId);
    if (cached.latest?.kv?.revision === revision) return cached.latest;
    const value = present && rebuildVersion(present.value, versionId);
    if (value === undefined) return undefined;
    cached.latest = { kind: event.kind, kv: { key, value, revision, expiresAtMs } };
    return cached.latest;
  }

  /** Drops the strings that no event has needed since the previous call. */
  dropUnused(): void {
    for (const [name, cached] of this.cache)
      if (cached.wasUsed) cached.wasUsed = false;
      else this.cache.delete(name);
  }

  clear(): void {
    this.cache.clear();
  }

  /** Returns the string as of `revision` or later. If the cached copy is older, it reads the string again. */
  private async readStringSince(
    key: Uint8Array,
    revision: number,
    versionId: Uint8Array,
  ): Promise<readonly [CachedString, KeyValue | undefined]> {
    const name = buildCacheKey(key, versionId);
    for (let isFresh = false; ; isFresh = true) {
      const cached = this.cache.get(name) ?? this.startRead(key, revision, versionId);
      const present = await cached.reading.catch((error: unknown) => {
        this.cache.delete(name);
        throw error;
      });
      cached.wasUsed = true;
      if (isFresh || Math.max(cached.afterRevision, present?.revision ?? 0) >= revision)
        return [cached, present];
      if (this.cache.get(name) === cached) this.cache.delete(name);
    }
  }

  private startRead(key: Uint8Array, afterRevision: number, versionId: Uint8Array): CachedString {
    const bytes = readStringLength(versionId);
    let total = bytes;
    for (const [name, other] of [...this.cache].reverse())
      if ((total += other.bytes) > this.bytesMax) this.cache.delete(name);
    const cached = {
      reading: this.reader.readWithMetadata(key, versionId.subarray(0, collectionIdBytes)),
      afterRevision,
      bytes,
      wasUsed: true,
    };
    this.cache.set(buildCacheKey(key, versionId), cached);
    return cached;
  }
}
