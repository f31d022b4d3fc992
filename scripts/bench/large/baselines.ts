/**
 * Measures what the RocksDB binding and gzip alone need for the records of the large-data benchmark.
 * Bulk operations are reported as ratios to these costs, which cancels the machine's speed.
 */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { constants, gzipSync } from 'node:zlib';
import rocksdb, { type RocksLevel } from 'rocksdb';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { toBindingOptions } from '../../../storage/rocks-options.js';
import { deriveValue, largeValueBytes } from '../load/key-space.js';
import { median } from '../median.js';

/** CPU seconds per GiB of values, summed over all threads. */
export type Baselines = Readonly<Record<'write' | 'iterate' | 'gzip', number>>;

/** More data would add compaction, which the baseline excludes. */
const baselineMibMax = 128;
const baselineTurns = 3;
const engineMemoryBytes = 128 * MiB;
const recordsPerMib = MiB / largeValueBytes;
/** This is about the length of an engine key with a user key of 16 bytes. */
const engineKeyBytes = 40;

/** Returns the CPU seconds per GiB that this process uses for work on `mib` of data. */
function measureCpuPerGib(mib: number, work: () => void): number {
  const before = process.cpuUsage();
  work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1e6 / (mib / KiB);
}

function writeInKeyOrder(db: RocksLevel, mib: number): void {
  const [batch, key, noOptions] = [db.batch(), Buffer.alloc(engineKeyBytes), {}];
  for (let n = 1; n <= mib * recordsPerMib; n++) {
    key.writeUInt32BE(n, engineKeyBytes - 4);
    batch._put(key, deriveValue(n, largeValueBytes), noOptions);
    if (n % recordsPerMib !== 0) continue;
    batch._writeSync({ sync: false });
    batch._clear();
  }
}

function iterateAll(db: RocksLevel, mib: number): void {
  const encodings = { keyEncoding: 'buffer', valueEncoding: 'buffer' };
  const iterator = db.iterator({ ...encodings, highWaterMarkBytes: MiB, fillCache: false });
  let records = 0;
  for (let isFinished = false; !isFinished;) {
    const { rows, finished } = iterator._nextvSync(recordsPerMib, {});
    records += rows.length / 2;
    isFinished = finished;
  }
  if (records !== mib * recordsPerMib) throw new Error(`the baseline read ${records} records`);
}

async function measureBinding(
  directory: string,
  mib: number,
  work: (db: RocksLevel, mib: number) => void,
): Promise<number> {
  const options = toBindingOptions({ directory, memoryBytesMax: engineMemoryBytes });
  const db = new rocksdb.RocksLevel(directory, options);
  await db.open();
  try {
    return measureCpuPerGib(mib, () => {
      work(db, mib);
    });
  } finally {
    await db.close();
  }
}

/** Compresses at the level that backups use. */
function measureGzip(): number {
  const values = Array.from({ length: recordsPerMib }, (_, n) => deriveValue(n, largeValueBytes));
  const block = Buffer.concat(values);
  const blocks = 8;
  return measureCpuPerGib(blocks, () => {
    for (let n = 0; n < blocks; n++) gzipSync(block, { level: constants.Z_BEST_SPEED });
  });
}

export async function measureBaselines(parent: string, dataMib: number): Promise<Baselines> {
  const [directory, mib] = [join(parent, 'baseline'), Math.min(dataMib, baselineMibMax)];
  const turns: Baselines[] = [];
  while (turns.length < baselineTurns) {
    const write = await measureBinding(directory, mib, writeInKeyOrder);
    // Reopening the database moves the memtables into tables, so the iterator reads only tables.
    const iterate = await measureBinding(directory, mib, iterateAll);
    turns.push({ write, iterate, gzip: measureGzip() });
    rmSync(directory, { recursive: true });
  }
  const computeMedian = (name: keyof Baselines): number => median(turns.map((turn) => turn[name]));
  return {
    write: computeMedian('write'),
    iterate: computeMedian('iterate'),
    gzip: computeMedian('gzip'),
  };
}
