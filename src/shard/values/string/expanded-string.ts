/**
 * A string that is stored in chunks (chunk-codec.ts), as a job sees it. Like an expanded collection,
 * the object buffers the job's changes and reads other chunks on demand.
 *
 * Invariant: reading or writing a range touches only the chunks in that range. For example,
 * SETBIT logs one chunk and the metadata, however long the bitmap is.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { CollectionMetadata, CollectionValue, ElementChange } from '../collection-value.js';
import { requireCount } from '../damage.js';
import { type StoredElements, ElementBudget } from '../stored-elements.js';
import { bytesPerUnit, nonYieldingMeter, type WorkMeter } from '../work-meter.js';
import { chunkBytes, chunksPerRead, decodeChunkId, encodeChunkId } from './chunk-codec.js';
import {
  deltaBytesMax,
  diffChunk,
  encodeDelta,
  measureRanges,
  type XorRange,
} from './string-delta.js';

const zeroChunk = Buffer.alloc(chunkBytes);
const chunkUnits = chunkBytes / bytesPerUnit;

export class ExpandedString implements Omit<CollectionValue, 'type' | 'encode'> {
  readonly type = 'string';
  /** The string's version (string-delta.ts). It is stored in the metadata field that holds a list's first sequence number. */
  first = 0;
  /** The encoded delta of the buffered changes, if `prepareCommit` has built one. */
  delta: Uint8Array = noBytes;
  work = nonYieldingMeter;
  changes = 0;
  /** The number of chunks that have a record, or will get one. */
  size = 0;
  /** The length of the string. */
  byteLength = 0;
  stored: StoredElements | undefined;
  /** The new contents by chunk number. They may alias other values, so they are never modified. */
  private readonly changedChunks = new Map<number, Buffer>();
  /** The stored contents of the changed chunks, for the delta. */
  private readonly storedChunks = new Map<number, Buffer>();
  /** The version before the changes. It is set by the first call of `prepareCommit`. */
  private storedVersion: number | undefined;
  /** Caches the result of the last one-chunk read, because a command such as SETBIT reads a chunk and then writes it. */
  private lastRead: { readonly chunk: number; readonly content: Buffer | undefined } | undefined;

  static open({ elements, size, byteLength, first }: CollectionMetadata): ExpandedString {
    return Object.assign(new ExpandedString(), { stored: elements, size, byteLength, first });
  }

  static async expand(bytes: Buffer, work: WorkMeter): Promise<ExpandedString> {
    const value = Object.assign(new ExpandedString(), { work });
    await value.write(0, bytes);
    return value;
  }

  /** An upper bound on the memory of the buffered changes. */
  get changedBytes(): number {
    return (this.changedChunks.size + this.storedChunks.size) * chunkBytes;
  }

  /**
   * Gives the changed string a new version, and builds its delta. The version is random, because a
   * counter would repeat with other contents after a restore or a forced recovery.
   */
  async prepareCommit(random: () => number): Promise<void> {
    if (this.changes === 0) return;
    const previousVersion = (this.storedVersion ??= this.first);
    this.first = Math.floor(random() * 2 ** 48);
    this.delta = noBytes;
    if (this.stored === undefined) return;
    const ranges: XorRange[] = [];
    let bytes = 0;
    for (const [chunk, content] of this.changedChunks) {
      const added = diffChunk(chunk * chunkBytes, this.storedChunks.get(chunk) ?? noBytes, content);
      bytes += measureRanges(added);
      if (bytes > deltaBytesMax) return;
      ranges.push(...added);
      if (this.work.charge(chunkUnits)) await this.work.pause();
    }
    this.delta = encodeDelta({ previousVersion, ranges });
  }

  *elementChanges(): Generator<ElementChange> {
    for (const [chunk, content] of this.changedChunks) yield { id: encodeChunkId(chunk), content };
  }

  /** Returns a copy of the bytes [from, to), as far as they exist. Rejects if the job has read too much. */
  async read(from = 0, to = this.byteLength): Promise<Buffer> {
    if (this.work instanceof ElementBudget) this.work.chargeRead(0, this.measureRange(from, to));
    return this.skim(from, to);
  }

  /** Works like `read`, but does not count toward the job's read limit, so the caller must not keep the bytes. */
  async skim(from: number, to: number): Promise<Buffer> {
    const bytes = Buffer.alloc(this.measureRange(from, to));
    const end = bytes.length === 0 ? 0 : Math.ceil((from + bytes.length) / chunkBytes);
    let chunkCount = 0;
    for (let first = Math.floor(from / chunkBytes); first < end; first += chunksPerRead) {
      const contents = await this.readChunks(first, Math.min(end, first + chunksPerRead));
      for (const [n, content] of contents.entries()) {
        if (content === undefined) continue;
        chunkCount++;
        const offset = (first + n) * chunkBytes - from;
        content.subarray(Math.max(0, -offset)).copy(bytes, Math.max(0, offset));
      }
    }
    // A lost chunk reads as zeros, like one that was never written. Only the count tells them apart.
    if (bytes.length === this.byteLength)
      requireCount(this.stored, 'chunks', this.size, chunkCount);
    return bytes;
  }

  /** Overwrites the bytes at `offset`. A string that is too short is first padded with zeros. */
  async write(offset: number, bytes: Buffer): Promise<void> {
    // The change counts from now on, because a job that fails between two chunks must be rolled back.
    this.changes++;
    const end = bytes.length === 0 ? 0 : Math.ceil((offset + bytes.length) / chunkBytes);
    for (let first = Math.floor(offset / chunkBytes); first < end; first += chunksPerRead) {
      const contents = await this.readChunks(first, Math.min(end, first + chunksPerRead));
      for (const [n, old] of contents.entries()) {
        const start = (first + n) * chunkBytes - offset;
        const part = bytes.subarray(Math.max(0, start), start + chunkBytes);
        if (old === undefined && part.equals(zeroChunk.subarray(0, part.length))) continue;
        if (old === undefined) this.size++;
        else if (!this.changedChunks.has(first + n)) this.storedChunks.set(first + n, old);
        this.changedChunks.set(first + n, overwriteCopy(old ?? noBytes, Math.max(0, -start), part));
      }
    }
    this.byteLength = Math.max(this.byteLength, offset + bytes.length);
  }

  private measureRange(from: number, to: number): number {
    return Math.max(0, Math.min(to, this.byteLength) - from);
  }

  /** Returns the current contents of the chunks [first, end), with undefined for an absent one. */
  private async readChunks(first: number, end: number): Promise<(Buffer | undefined)[]> {
    const { stored, work, changedChunks } = this;
    if (work.charge((end - first) * chunkUnits)) await work.pause();
    const contents = Array.from({ length: end - first }, (_, n) => changedChunks.get(first + n));
    if (stored === undefined || !contents.includes(undefined)) return contents;
    if (contents.length === 1 && this.lastRead?.chunk === first) return [this.lastRead.content];
    for (let next = first; next < end && next * chunkBytes < this.byteLength;) {
      const range = { from: encodeChunkId(next), to: encodeChunkId(end), lengthMax: end - next };
      const page = await stored.skimPage(range);
      for (const { id, content } of page) contents[decodeChunkId(id) - first] ??= content;
      const last = page.at(-1);
      next = last === undefined ? end : decodeChunkId(last.id) + 1;
    }
    if (contents.length === 1) this.lastRead = { chunk: first, content: contents[0] };
    return contents;
  }
}

/** Returns `old` with `part` at `offset`, padded with zeros if necessary. It modifies neither. */
function overwriteCopy(old: Buffer, offset: number, part: Buffer): Buffer {
  if (offset === 0 && part.length >= old.length) return part;
  const copy = Buffer.alloc(Math.max(old.length, offset + part.length));
  old.copy(copy);
  part.copy(copy, offset);
  return copy;
}
