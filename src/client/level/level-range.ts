/**
 * Reads a key range of a `QuorateLevel` store page by page. The server only scans forward from a
 * key, so this module implements bounds and reverse iteration on the client.
 */
import type { KeyValueMessage, ScanRequest } from '../../../proto/messages.js';
import type { QuorateClient } from '../quorate-client.js';

/** The location of a store's keys: they all start with `prefix`, and are all in `slot`. */
export interface StoreLocation {
  readonly client: QuorateClient;
  readonly prefix: Uint8Array;
  readonly slot: number;
}

export interface KeyBound {
  /** The bounding key, without the store's prefix. */
  readonly key: Uint8Array;
  readonly inclusive: boolean;
}

export interface KeyRange {
  readonly lower: KeyBound | undefined;
  readonly upper: KeyBound | undefined;
}

/**
 * A key without the store's prefix, and its value. The tuple is mutable because abstract-level
 * decodes it in place.
 */
export type LevelEntry = [key: Uint8Array, value: Uint8Array];

export interface EntrySource {
  /**
   * Returns up to `lengthMax` entries, where `lengthMax` is at least 1. An empty array marks the
   * end of the range.
   */
  next(lengthMax: number): Promise<LevelEntry[]>;
}

/**
 * The number of 0xff bytes that `keyJustBefore` appends, so that few keys lie between its result
 * and the bound.
 */
const paddingBytes = 8;
/**
 * Longer keys are not padded, so that the result stays within the server's key limit (4 KiB by
 * default).
 */
const paddableKeyBytesMax = 1024;

export function isBelowLowerBound(key: Uint8Array, lower: KeyBound | undefined): boolean {
  if (lower === undefined) return false;
  const order = Buffer.compare(key, lower.key);
  return order < 0 || (order === 0 && !lower.inclusive);
}

export function isAboveUpperBound(key: Uint8Array, upper: KeyBound | undefined): boolean {
  if (upper === undefined) return false;
  const order = Buffer.compare(key, upper.key);
  return order > 0 || (order === 0 && !upper.inclusive);
}

/**
 * Reads a range in ascending order, fetching pages on demand. Each page is a consistent snapshot,
 * but the whole range is not.
 */
export class AscendingEntries implements EntrySource {
  private readonly location: StoreLocation;
  private readonly range: KeyRange;
  private readonly keysOnly: boolean;
  /** The scan cursor, which is undefined before the first page. */
  private cursor: Uint8Array | undefined;
  private ended = false;

  constructor(location: StoreLocation, range: KeyRange, options: { readonly keysOnly: boolean }) {
    this.location = location;
    this.range = range;
    this.keysOnly = options.keysOnly;
  }

  async next(lengthMax: number): Promise<LevelEntry[]> {
    while (!this.ended) {
      const entries = this.filterToRange(await this.fetchPage(lengthMax));
      if (entries.length > 0) return entries;
    }
    return [];
  }

  /**
   * Fetches one page. A page may be empty before the end of the range, because expired keys count
   * toward its limit.
   */
  private async fetchPage(limit: number): Promise<readonly KeyValueMessage[]> {
    const { client, prefix, slot } = this.location;
    const request: ScanRequest = {
      prefix: concatBytes(prefix, sharedPrefix(this.range)),
      slot,
      limit,
      keysOnly: this.keysOnly,
      ...this.getStartPosition(),
    };
    for await (const { kvs, cursor } of client.scan(request)) {
      // A scan that stops at its limit returns a cursor; one that runs out of keys does not.
      if (cursor === undefined || cursor.byteLength === 0) this.ended = true;
      else this.cursor = Uint8Array.from(cursor);
      return kvs ?? [];
    }
    this.ended = true;
    return [];
  }

  private getStartPosition(): { cursor?: Uint8Array; afterKey?: Uint8Array } {
    if (this.cursor !== undefined) return { cursor: this.cursor };
    const { lower } = this.range;
    if (lower === undefined) return {};
    if (!lower.inclusive) return { afterKey: concatBytes(this.location.prefix, lower.key) };
    // No key is smaller than the empty key, so the scan starts at the beginning.
    if (lower.key.byteLength === 0) return {};
    return { afterKey: concatBytes(this.location.prefix, keyJustBefore(lower.key)) };
  }

  private filterToRange(kvs: readonly KeyValueMessage[]): LevelEntry[] {
    const entries: LevelEntry[] = [];
    for (const kv of kvs) {
      // Copy the key and value: decoded bytes alias the received frame, and abstract-level expects
      // plain Uint8Arrays.
      const key = new Uint8Array(kv.key.subarray(this.location.prefix.byteLength));
      if (isBelowLowerBound(key, this.range.lower)) continue;
      if (isAboveUpperBound(key, this.range.upper)) {
        this.ended = true;
        break;
      }
      entries.push([key, new Uint8Array(kv.value)]);
    }
    return entries;
  }
}

/**
 * Reads a range in descending order, by scanning it forward and buffering its last `keep` entries.
 * Throws the result of `createOverflowError` if the buffered keys and values exceed `bytesMax`.
 */
export class DescendingEntries implements EntrySource {
  private readonly ascending: AscendingEntries;
  /** The maximum number of entries to buffer, counted from the end of the range. */
  private readonly keep: number;
  private readonly bytesMax: number;
  private readonly createOverflowError: () => Error;
  /**
   * The buffered entries in ascending order, which are returned from the end. Undefined before the
   * first read.
   */
  private buffered: LevelEntry[] | undefined;

  constructor(
    ascending: AscendingEntries,
    options: {
      readonly keep: number;
      readonly bytesMax: number;
      readonly createOverflowError: () => Error;
    },
  ) {
    this.ascending = ascending;
    this.keep = options.keep;
    this.bytesMax = options.bytesMax;
    this.createOverflowError = options.createOverflowError;
  }

  async next(lengthMax: number): Promise<LevelEntry[]> {
    this.buffered ??= await this.readRangeIntoBuffer();
    return this.buffered.splice(-lengthMax).reverse();
  }

  private async readRangeIntoBuffer(): Promise<LevelEntry[]> {
    let buffered: LevelEntry[] = [];
    let bytes = 0;
    for (;;) {
      const page = await this.ascending.next(pageLengthMax);
      if (page.length === 0) return buffered;
      buffered.push(...page);
      bytes += countBytes(page);
      const surplus = buffered.length - this.keep;
      if (surplus > 0) {
        bytes -= countBytes(buffered.slice(0, surplus));
        buffered = buffered.slice(surplus);
      }
      if (bytes > this.bytesMax) throw this.createOverflowError();
    }
  }
}

/** The maximum number of keys in a page. The server also ends a page at 256 KiB. */
export const pageLengthMax = 1000;

function countBytes(entries: readonly LevelEntry[]): number {
  return entries.reduce((sum, [key, value]) => sum + key.byteLength + value.byteLength, 0);
}

/** Returns the common prefix of the two bounds, which every key between them shares. */
function sharedPrefix({ lower, upper }: KeyRange): Uint8Array {
  if (lower === undefined || upper === undefined) return new Uint8Array();
  const lengthMax = Math.min(lower.key.byteLength, upper.key.byteLength);
  let length = 0;
  while (length < lengthMax && lower.key[length] === upper.key[length]) length++;
  return lower.key.subarray(0, length);
}

/**
 * Returns a key slightly smaller than the non-empty `key`. An inclusive bound needs this, because a
 * scan starts after a key and not at it.
 */
function keyJustBefore(key: Uint8Array): Uint8Array {
  const head = key.subarray(0, -1);
  const last = key.at(-1) ?? 0;
  if (last === 0) return head;
  const padding = key.byteLength < paddableKeyBytesMax ? paddingBytes : 0;
  return concatBytes(head, Uint8Array.from([last - 1]), new Uint8Array(padding).fill(0xff));
}

export function concatBytes(...parts: readonly Uint8Array[]): Uint8Array {
  return new Uint8Array(Buffer.concat(parts));
}
