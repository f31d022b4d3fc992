/**
 * Makes RocksDB's point-in-time recovery stop at every gap in its write-ahead log (WAL), so that the
 * engine holds a prefix of its batches after a power failure.
 *
 * The kernel writes unsynced data in any order. RocksDB stops at an invalid record, and goes on with
 * the next file only if that file continues the sequence numbers. But it accepts two kinds of gap,
 * and this module turns both into an invalid record before the database is opened:
 *
 *     000008.log  [1][2]             The file has lost batch 3, and ends like a complete one.
 *     000009.log  [4]0000000[6]      Batch 5 reads as zeros, which RocksDB skips.
 *
 * No record is changed or deleted, and RocksDB alone decides what to keep. An intact WAL loses
 * nothing, because every write of the engine is logged, so its sequence numbers have no gaps. Each
 * step can be repeated after a crash, and earlier releases can open the result.
 *
 * A file that is missing entirely is a gap in the sequence numbers too. The oldest file that is still
 * needed cannot be missing, because RocksDB syncs the directory before it gives up the one before.
 */
import { closeSync, fdatasyncSync, fstatSync, ftruncateSync, openSync } from 'node:fs';
import { readdirSync, readSync, writeSync } from 'node:fs';
import { join } from 'node:path';

/** A WAL file consists of blocks of this size. Each block begins with the header of a record. */
export const blockBytes = 32 * 1024;
/** A header holds a checksum (4 bytes), the record's length (2) and its type (1). */
export const headerBytes = 7;
export const lengthOffset = 4;
export const typeOffset = 6;
/** The type of a record that holds a whole batch. With a length of 0, such a record is invalid. */
const wholeBatchType = 1;

/**
 * Marks the possible gaps in the WAL files of `directory`. `assertUnlocked` must reject if a database
 * is open there.
 *
 * The files are listed before that check, and RocksDB begins a new file whenever it opens. So even a
 * node that starts just after the check never appends to a file that this function changes.
 */
export async function markWalGaps(
  directory: string,
  assertUnlocked: () => Promise<void>,
): Promise<void> {
  const names = listWalFiles(directory);
  if (names.length === 0) return;
  await assertUnlocked();
  for (const name of names) {
    const path = join(directory, name);
    // A node that has just started may have deleted the file. Its lock will then refuse this caller.
    unlessMissing(() => {
      markHole(path);
      if (name !== names.at(-1)) markEnd(path);
    });
  }
}

/** Lists the names of the WAL files, the oldest first. */
export function listWalFiles(directory: string): readonly string[] {
  return (unlessMissing(() => readdirSync(directory)) ?? [])
    .filter((name) => /^\d+\.log$/.test(name))
    .sort((a, b) => parseInt(a, 10) - parseInt(b, 10));
}

/**
 * Extends a file with zeros until its last block has one byte, which RocksDB takes for a torn header.
 * The zeros are sparse, so they need no space on a full disk.
 */
function markEnd(path: string): void {
  withFile(path, 'r+', (file) => {
    const blocks = Math.ceil((fstatSync(file).size - 1) / blockBytes);
    ftruncateSync(file, blocks * blockBytes + 1);
    fdatasyncSync(file);
  });
}

/**
 * Turns the first header of zeros into an invalid one, if records follow it. A file without a hole is
 * only read, because it may belong to root after `sudo quorate recover`.
 */
function markHole(path: string): void {
  const hole = withFile(path, 'r', findHole);
  if (hole === undefined) return;
  withFile(path, 'r+', (file) => {
    writeSync(file, Buffer.of(wholeBatchType), 0, 1, hole + typeOffset);
    fdatasyncSync(file);
  });
}

export function withFile<T>(path: string, flags: 'r' | 'r+', use: (file: number) => T): T {
  const file = openSync(path, flags);
  try {
    return use(file);
  } finally {
    closeSync(file);
  }
}

/**
 * Returns the offset of the first header of zeros, if a later block has a record. Checksums do not
 * matter here: if an earlier record is invalid, RocksDB never reads as far as that offset.
 */
export function findHole(file: number): number | undefined {
  const block = Buffer.alloc(blockBytes);
  let hole: number | undefined;
  for (let start = 0; ; start += blockBytes) {
    const size = readSync(file, block, 0, blockBytes, start);
    if (size < headerBytes) return undefined;
    for (let at = 0; at + headerBytes <= size;) {
      const length = block.readUInt16LE(at + lengthOffset);
      const type = block.readUInt8(at + typeOffset);
      // An earlier start has marked this hole already.
      if (length === 0 && type === wholeBatchType) return hole;
      if (length === 0 && type === 0) {
        hole ??= start + at;
        break;
      }
      if (hole !== undefined) return hole;
      at += headerBytes + length;
    }
  }
}

export function unlessMissing<T>(access: () => T): T | undefined {
  try {
    return access();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}
