/**
 * Groups the small keys of a snapshot by slot, with an external distribution sort. One transaction can then
 * write many keys, which costs a cluster far less than a request for each.
 *
 * Each key is appended to the block of its *bucket*, and full blocks go to one temporary file. Afterwards
 * the buckets are read in turn. Memory therefore holds only a block for each bucket, and the position of
 * each block in the file.
 *
 *   record   slot(2) key-length(2) value-length(2) expanded-length(2) encoding(1) expiry(8) key value
 */
import { closeSync, readSync } from 'node:fs';
import { KiB, MiB } from '../../runtime/bytes.js';
import { Encoding } from '../../rdb/format.js';
import type { SmallKey } from '../../rdb/small-keys.js';
import { slotOf } from '../../slots/slot.js';
import { appendToTemporaryFile, openTemporaryFile } from './follow/spool.js';

/** A small key under its name in Quorate. */
export interface SpooledKey extends Omit<SmallKey, 'fileBytes'> {
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
}

/**
 * The 16,384 slots are cut into 16 ranges of this length, and a bucket takes `slotsPerRange` adjacent slots
 * from each range: bucket 0 has the slots 0 to 3, 1024 to 1027, and so on. Every bucket thus keeps all
 * shards busy, and each range is written in ascending order.
 */
const rangeLength = 1024;
const slotsPerRange = 4;
/** The size of a block of the spool, which holds several keys even if each has the largest size that is spooled. */
const blockBytes = 64 * KiB;
/** A bucket is read in parts of about this size, because a single slot may hold a whole database. */
const partBytes = 4 * MiB;
const headerBytes = 17;

/** A batch ends at this many keys or at `batchCostMax`, so that its transaction does not delay other clients. */
export const batchKeysMax = 500;
/** The cost of a batch is its size in bytes, with each byte of a collection counted `collectionByteCost` times. */
const batchCostMax = 256 * KiB;
/** A node handles each element of a collection, whereas it only copies a string. */
const collectionByteCost = 12;

interface Bucket {
  block: Buffer | undefined;
  usedBytes: number;
  readonly written: { readonly position: number; readonly length: number }[];
}

export class SlotSpool {
  keyCount = 0;
  private readonly buckets: readonly Bucket[] = Array.from(
    { length: rangeLength / slotsPerRange },
    () => ({ block: undefined, usedBytes: 0, written: [] }),
  );
  private descriptor: number | undefined;
  private fileBytes = 0;

  /** Copies a key into the spool. Throws SpoolError if the temporary directory cannot take it. */
  add({ key, value, encoding, expandedBytes, expiresAtMs }: SpooledKey): void {
    const slot = slotOf(key);
    const bucket = this.buckets[Math.floor((slot % rangeLength) / slotsPerRange)];
    if (bucket === undefined) throw new RangeError(`slot ${slot} has no bucket`);
    if (bucket.usedBytes + headerBytes + key.length + value.length > blockBytes) this.flush(bucket);
    const block = (bucket.block ??= Buffer.allocUnsafe(blockBytes));
    let at = block.writeUInt16LE(slot, bucket.usedBytes);
    at = block.writeUInt16LE(key.length, at);
    at = block.writeUInt16LE(value.length, at);
    at = block.writeUInt16LE(expandedBytes, at);
    at = block.writeUInt8(encoding, at);
    at = block.writeDoubleLE(expiresAtMs, at);
    block.set(key, at);
    block.set(value, at + key.length);
    bucket.usedBytes = at + key.length + value.length;
    this.keyCount++;
  }

  /** Writes the last blocks, and frees their memory. Call it after the last key. Throws like `add`. */
  finish(): void {
    for (const bucket of this.buckets) {
      this.flush(bucket);
      bucket.block = undefined;
    }
  }

  /** Yields all keys, in batches whose keys share a hash slot. */
  *listBatches(): Generator<readonly SpooledKey[]> {
    for (const { written } of this.buckets) {
      const open = new Map<number, { readonly keys: SpooledKey[]; cost: number }>();
      let readBytes = 0;
      for (const [index, { position, length }] of written.entries()) {
        for (const [slot, key] of decodeBlock(this.readBlock(position, length))) {
          const batch = open.get(slot) ?? { keys: [], cost: 0 };
          batch.keys.push(key);
          batch.cost +=
            key.expandedBytes * (key.encoding === Encoding.string ? 1 : collectionByteCost);
          open.set(slot, batch);
          if (batch.keys.length < batchKeysMax && batch.cost < batchCostMax) continue;
          open.delete(slot);
          yield batch.keys;
        }
        readBytes += length;
        // An unfinished batch keeps its blocks in memory, so all of them are yielded after `partBytes`.
        if (readBytes < partBytes && index < written.length - 1) continue;
        for (const { keys } of open.values()) yield keys;
        open.clear();
        readBytes = 0;
      }
    }
  }

  /** Frees the temporary file. */
  close(): void {
    if (this.descriptor !== undefined) closeSync(this.descriptor);
    this.descriptor = undefined;
  }

  private flush(bucket: Bucket): void {
    const { block, usedBytes: length } = bucket;
    if (block === undefined || length === 0) return;
    appendToTemporaryFile((this.descriptor ??= openTemporaryFile()), block.subarray(0, length));
    bucket.written.push({ position: this.fileBytes, length });
    this.fileBytes += length;
    bucket.usedBytes = 0;
  }

  private readBlock(position: number, length: number): Buffer {
    if (this.descriptor === undefined) throw new Error('the spool is closed');
    const block = Buffer.allocUnsafe(length);
    if (readSync(this.descriptor, block, 0, length, position) === length) return block;
    throw new Error('a temporary file of the import is truncated');
  }
}

function* decodeBlock(block: Buffer): Generator<readonly [slot: number, key: SpooledKey]> {
  for (let at = 0; at < block.length;) {
    const keyEnd = at + headerBytes + block.readUInt16LE(at + 2);
    const end = keyEnd + block.readUInt16LE(at + 4);
    const key = {
      key: block.subarray(at + headerBytes, keyEnd),
      value: block.subarray(keyEnd, end),
      expandedBytes: block.readUInt16LE(at + 6),
      encoding: block.readUInt8(at + 8),
      expiresAtMs: block.readDoubleLE(at + 9),
    };
    yield [block.readUInt16LE(at), key];
    at = end;
  }
}
