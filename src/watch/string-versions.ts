/**
 * Supplies the values of expanded strings to the watchers of a node. The history holds only their
 * version ids, because a SETBIT must not cost a copy of its bitmap. The node reads the present string
 * once for all watchers, and rebuilds the version of each event from the string's undo log.
 *
 * Invariant (D435): an event has exactly the value of its revision. If that version is gone, the event
 * is omitted, and a later event of the key follows. For example, a watcher that is 1,000 SETBITs behind
 * receives only the last 300 or so.
 */
import type { KeyEvent } from '../../proto/messages.js';
import type { KeyValue } from '../shard/apply/command.js';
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

export class StringVersions {
  private readonly reader: Pick<WatchStarts, 'readWithMetadata'>;
  private readonly bytesMax: number;
  /** The strings by key, in the order in which they were read. */
  private readonly cache = new Map<string, CachedString>();

  constructor(reader: StringVersions['reader'], bytesMax: number) {
    this.reader = reader;
    this.bytesMax = bytesMax;
  }

  /** Returns the event with its value, or undefined if it must be omitted. Rejects with KvError. */
  async completeEvent(event: KeyEvent): Promise<KeyEvent | undefined> {
    if (event.kv?.type !== 'string') return event;
    const { key, revision, expiresAtMs, value: versionId } = event.kv;
    const [cached, present] = await this.readSince(key, revision, readStringLength(versionId));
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

  /** Returns a read that has seen `revision`. The loop ends, because any read that begins now sees it. */
  private async readSince(
    key: Uint8Array,
    revision: number,
    bytes: number,
  ): Promise<readonly [CachedString, KeyValue | undefined]> {
    const name = toMapKey(key);
    for (let isFresh = false; ; isFresh = true) {
      const cached = this.cache.get(name) ?? this.startRead(key, revision, bytes);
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

  private startRead(key: Uint8Array, afterRevision: number, bytes: number): CachedString {
    let total = bytes;
    for (const [name, other] of [...this.cache].reverse())
      if ((total += other.bytes) > this.bytesMax) this.cache.delete(name);
    const cached = {
      reading: this.reader.readWithMetadata(key),
      afterRevision,
      bytes,
      wasUsed: true,
    };
    this.cache.set(toMapKey(key), cached);
    return cached;
  }
}
