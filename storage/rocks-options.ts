/** The options of the RocksDB engine, and the options of the binding that follow from them. */
import type { RocksOptions } from 'rocksdb';

export interface RocksEngineOptions {
  /** The directory of the database. It is created if missing. */
  readonly directory: string;
  /** The memory for memtables and block cache, half for each. It must be at least 8 MiB. */
  readonly memoryBytesMax: number;
  /** The size of the record cache, in addition to `memoryBytesMax`. Undefined disables the cache. */
  readonly recordCacheBytes?: number;
  /** The number of threads for flushes and compactions. The default is 2. */
  readonly backgroundThreads?: number;
  /** Called once when the engine breaks. A buffered write can fail without a caller, or under a reader. */
  readonly onFailure?: (error: Error) => void;
}

export function toBindingOptions({
  memoryBytesMax,
  backgroundThreads = 2,
}: RocksEngineOptions): RocksOptions {
  return {
    createIfMissing: true,
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    // RocksDB may keep six memtables, each a quarter of this budget. A third of our memory as the
    // budget therefore limits them to half of our memory.
    memtableMemoryBudget: Math.floor(memoryBytesMax / 3),
    // The binding stores the size in 32 bits, so 4 GiB would wrap to 0 and disable the cache.
    cacheSize: Math.min(Math.floor(memoryBytesMax / 2), 2 ** 32 - 1),
    // Indexes and filters stay in memory beside the block cache. Inside it, they would displace all
    // data at a few GiB, and an iterator that does not fill the cache would read them at every seek.
    cacheIndexAndFilterBlocks: false,
    // Blocks of four times RocksDB's default size need a quarter of the index memory.
    blockSize: 16 * 1024,
    // This style compresses the lower levels with zstd.
    compaction: 'level',
    // This option would only add a zstd dictionary, and training one for each table doubles the CPU
    // time of compaction.
    compression: false,
    // WAL compression is on by default but 1.4 times slower, and the WAL is too short-lived to need it.
    walCompression: false,
    // Enables bloom filters and a hash index in blocks, which make point reads 20 % faster.
    optimize: 'point-lookup',
    parallelism: backgroundThreads,
  };
}
