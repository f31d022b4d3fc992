/**
 * An abstract-level adapter for a Quorate cluster, with ordered keys, iterators, atomic batches and
 * sublevels.
 */
import {
  AbstractIterator,
  AbstractLevel,
  type AbstractClearOptions,
  type AbstractDatabaseOptions,
  type AbstractIteratorOptions,
  type AbstractOpenOptions,
} from 'abstract-level';
import type { OperationMessage } from '../../../proto/messages.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import { KvError } from '../../runtime/errors.js';
import { slotOf } from '../../slots/slot.js';
import {
  AscendingEntries,
  DescendingEntries,
  isAboveUpperBound,
  isBelowLowerBound,
  concatBytes,
  pageLengthMax,
  type KeyBound,
  type LevelEntry,
  type EntrySource,
  type StoreLocation,
  type KeyRange,
} from './level-range.js';
import type { QuorateClient } from '../quorate-client.js';
import { detailToError } from '../../wire/status.js';

const spaceNameBytesMax = 256;
/** The number of keys that `_getMany` reads in one batch. */
const readsPerCall = 48;
/** The default limit on the bytes that a reverse iterator buffers. */
const reverseBytesMaxDefault = 16 * 1024 * 1024;

export interface QuorateLevelOptions<K, V> extends AbstractDatabaseOptions<K, V> {
  /**
   * The name of the keyspace: 1 to 256 bytes, without `{` or `}`. Stores see the same keys exactly
   * if they have the same space.
   */
  readonly space: string;
  /** The limit on the key and value bytes that a reverse iterator buffers. Defaults to 16 MiB. */
  readonly reverseBytesMax?: number;
}

interface LevelWrite {
  readonly type: 'put' | 'del';
  readonly key: Uint8Array;
  readonly value?: Uint8Array;
}

/**
 * Stores all keys under the hash tag `{space}`, and therefore in one slot. This provides key order
 * and atomic batches, but limits a space to the throughput and capacity of one shard. To scale out,
 * use many spaces.
 *
 * Each get, put, del, batch and iterator page is linearizable. A failed operation rejects with a
 * KvError, whose `outcome` says whether a write may have been applied. The caller owns the client:
 * closing the store does not close it.
 *
 * These features are unsupported, as `db.supports` reports:
 * - Snapshots. An iterator sees concurrent writes in the pages that it has not read yet, and
 *   `clear` is not atomic.
 * - `getSync`, because reads use the network.
 * - `createIfMissing` and `errorIfExists`, because a space needs no creation and opening sends no
 *   request. The first is ignored, and opening fails with the second.
 * - Aborting a read in flight. Signals are checked between reads.
 *
 * A reverse iterator buffers its range (or the last `limit` entries), and rejects with
 * LEVEL_NOT_SUPPORTED beyond `reverseBytesMax`. The hash tag counts toward the server's key length
 * limit. A batch with more than 10,000 operations or 4 MiB is rejected as a whole with
 * KV_TOO_LARGE.
 */
export class QuorateLevel<K = string, V = string> extends AbstractLevel<Uint8Array, K, V> {
  private readonly location: StoreLocation;
  private readonly reverseBytesMax: number;

  constructor(client: QuorateClient, options: QuorateLevelOptions<K, V>) {
    const { space, reverseBytesMax = reverseBytesMaxDefault, ...level } = options;
    super(
      {
        encodings: { view: true },
        has: true,
        seek: true,
        permanence: true,
        implicitSnapshots: false,
        explicitSnapshots: false,
        createIfMissing: false,
        errorIfExists: false,
      },
      level,
    );
    const prefix = encodeSpacePrefix(space);
    this.location = { client, prefix, slot: slotOf(prefix) };
    this.reverseBytesMax = reverseBytesMax;
  }

  _open({ errorIfExists }: AbstractOpenOptions): Promise<void> {
    if (errorIfExists !== true) return Promise.resolve();
    return Promise.reject(
      notSupportedError(
        'errorIfExists is not supported, because every space exists: remove the option',
      ),
    );
  }

  async _get(key: Uint8Array): Promise<Uint8Array | undefined> {
    const { found, kv } = await this.location.client.get({ key: this.addPrefix(key) });
    return found && kv ? new Uint8Array(kv.value) : undefined;
  }

  /**
   * Reads the keys in batches of up to 48. Each key is read independently, so the result is not a
   * snapshot.
   */
  async _getMany(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    const values: (Uint8Array | undefined)[] = [];
    for (const chunk of splitIntoChunks(keys, readsPerCall)) {
      const reads = chunk.map((key): OperationMessage => ({ get: { key: this.addPrefix(key) } }));
      for (const { get, error } of await this.location.client.batch(reads)) {
        const key = keys[values.length];
        // A value for which the reply had no room is read alone.
        if (error?.code === 'KV_TOO_LARGE' && key !== undefined) values.push(await this._get(key));
        else if (error) throw detailToError(error);
        else values.push(get?.found === true && get.kv ? new Uint8Array(get.kv.value) : undefined);
      }
    }
    return values;
  }

  async _has(key: Uint8Array): Promise<boolean> {
    return (await this._get(key)) !== undefined;
  }

  async _hasMany(keys: readonly Uint8Array[]): Promise<boolean[]> {
    return (await this._getMany(keys)).map((value) => value !== undefined);
  }

  async _put(key: Uint8Array, value: Uint8Array): Promise<void> {
    await this.location.client.put({ key: this.addPrefix(key), value });
  }

  async _del(key: Uint8Array): Promise<void> {
    await this.location.client.delete({ key: this.addPrefix(key) });
  }

  /** Applies the writes as one transaction, which stays atomic and exactly-once across retries. */
  async _batch(writes: readonly LevelWrite[]): Promise<void> {
    const then = writes.map(({ type, key, value }): OperationMessage => {
      if (type === 'del') return { delete: { key: this.addPrefix(key) } };
      return { put: { key: this.addPrefix(key), value: value ?? new Uint8Array() } };
    });
    try {
      await this.location.client.txn({ then });
    } catch (error) {
      // This error means that an earlier attempt succeeded, but that the server did not keep its
      // large reply for retries. `_batch` returns nothing, so it can ignore the error.
      const isDone =
        error instanceof KvError &&
        error.code === 'KV_SESSION_FORGOTTEN' &&
        error.fields.limit !== undefined;
      if (!isDone) throw error;
    }
  }

  async _clear(options: AbstractClearOptions<K>): Promise<void> {
    let remaining = parseLimit(options.limit);
    // Without a limit the direction does not matter, and a forward scan needs no buffer.
    const reverse = options.reverse === true && remaining !== Infinity;
    const source = this.createEntrySource(parseRange(options), {
      reverse,
      keep: remaining,
      keysOnly: true,
    });
    while (remaining > 0) {
      const entries = await source.next(Math.min(remaining, pageLengthMax));
      if (entries.length === 0) return;
      await this._batch(entries.map(([key]): LevelWrite => ({ type: 'del', key })));
      remaining -= entries.length;
    }
  }

  _iterator(options: AbstractIteratorOptions<K, V>): QuorateIterator<K, V> {
    return new QuorateIterator(this, options, (range, keep) =>
      this.createEntrySource(range, {
        reverse: options.reverse === true,
        keep,
        keysOnly: options.values === false,
      }),
    );
  }

  private createEntrySource(
    range: KeyRange,
    options: { readonly reverse: boolean; readonly keep: number; readonly keysOnly: boolean },
  ): EntrySource {
    const ascending = new AscendingEntries(this.location, range, options);
    if (!options.reverse) return ascending;
    const bytesMax = this.reverseBytesMax;
    return new DescendingEntries(ascending, {
      keep: options.keep,
      bytesMax,
      createOverflowError: () =>
        notSupportedError(
          `a backward read would hold more than ${bytesMax} bytes: ` +
            'give it a lower bound or a limit, read forwards, or raise reverseBytesMax',
        ),
    });
  }

  private addPrefix(key: Uint8Array): Uint8Array {
    return concatBytes(this.location.prefix, key);
  }
}

/**
 * An iterator that fetches pages lazily: the first on the first `next`, and each later one when the
 * previous page is used up.
 */
class QuorateIterator<K, V> extends AbstractIterator<QuorateLevel<K, V>, K, V> {
  private readonly range: KeyRange;
  private readonly reverse: boolean;
  private readonly openEntrySource: (range: KeyRange, keep: number) => EntrySource;
  private source: EntrySource | undefined;
  private page: LevelEntry[] = [];
  private pageOffset = 0;

  constructor(
    db: QuorateLevel<K, V>,
    options: AbstractIteratorOptions<K, V>,
    open: (range: KeyRange, keep: number) => EntrySource,
  ) {
    super(db, options);
    this.range = parseRange(options);
    this.reverse = options.reverse === true;
    this.openEntrySource = open;
  }

  async _next(): Promise<LevelEntry | undefined> {
    return (await this._nextv(1))[0];
  }

  async _nextv(size: number): Promise<LevelEntry[]> {
    if (this.pageOffset === this.page.length) {
      // The remaining count is at least 1, because abstract-level never reads past the limit.
      const remaining = this.limit - this.count;
      this.source ??= this.openEntrySource(this.range, remaining);
      this.page = await this.source.next(Math.min(remaining, pageLengthMax));
      this.pageOffset = 0;
    }
    const entries = this.page.slice(this.pageOffset, this.pageOffset + size);
    this.pageOffset += entries.length;
    return entries;
  }

  _seek(target: Uint8Array): void {
    this.page = [];
    this.pageOffset = 0;
    const { lower, upper } = this.range;
    if (isBelowLowerBound(target, lower) || isAboveUpperBound(target, upper)) {
      this.source = { next: () => Promise.resolve([]) };
      return;
    }
    const bound = { key: new Uint8Array(target), inclusive: true };
    const range = this.reverse ? { lower, upper: bound } : { lower: bound, upper };
    this.source = this.openEntrySource(range, this.limit - this.count);
  }
}

function encodeSpacePrefix(space: string): Uint8Array {
  const length = Buffer.byteLength(space, 'utf8');
  if (length === 0 || length > spaceNameBytesMax || /[{}]/.test(space)) {
    throw new RangeError(
      `space must have 1 to ${spaceNameBytesMax} bytes and neither { nor }, got ${JSON.stringify(space)}`,
    );
  }
  return new Uint8Array(Buffer.from(`{${space}}`, 'utf8'));
}

/**
 * Extracts the range from iterator options, whose bounds abstract-level has already encoded as
 * bytes.
 */
function parseRange(options: {
  readonly gt?: unknown;
  readonly gte?: unknown;
  readonly lt?: unknown;
  readonly lte?: unknown;
}): KeyRange {
  return {
    lower: parseBound(options.gte, true) ?? parseBound(options.gt, false),
    upper: parseBound(options.lte, true) ?? parseBound(options.lt, false),
  };
}

function parseBound(key: unknown, inclusive: boolean): KeyBound | undefined {
  return key instanceof Uint8Array ? { key, inclusive } : undefined;
}

function parseLimit(limit: number | undefined): number {
  return limit === undefined || limit < 0 ? Infinity : limit;
}

/** Creates an error with a `code` property, as abstract-level's own errors have. */
function notSupportedError(message: string): Error {
  return Object.assign(new Error(message), { code: 'LEVEL_NOT_SUPPORTED' });
}
