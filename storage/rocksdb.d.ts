/**
 * The part of the RocksDB binding (@nxtedition/rocksdb 12.2.12) that the engine uses. The
 * package ships no types. Methods with an underscore are its synchronous or raw forms.
 */
declare module 'rocksdb' {
  export interface RocksOptions {
    readonly createIfMissing: boolean;
    readonly errorIfExists?: boolean;
    readonly keyEncoding: 'buffer';
    readonly valueEncoding: 'buffer';
    /** The memtable budget in bytes. One memtable is a quarter of it. */
    readonly memtableMemoryBudget: number;
    /** The size of the block cache in bytes. */
    readonly cacheSize: number;
    readonly cacheIndexAndFilterBlocks: boolean;
    /** The uncompressed size of a data block in bytes. */
    readonly blockSize: number;
    readonly compaction: 'level' | 'universal';
    readonly compression: boolean;
    readonly walCompression: boolean;
    readonly optimize: 'point-lookup';
    readonly parallelism: number;
  }

  export interface RocksBatch {
    _put(key: Uint8Array, value: Uint8Array, options: object): void;
    _del(key: Uint8Array, options: object): void;
    _writeSync(options: { readonly sync: boolean }): void;
    _clear(): void;
    _closeSync(): void;
  }

  export interface RocksIterator {
    /** Reads the next page. In `rows`, keys and values alternate. */
    _nextvSync(
      size: number,
      options: object,
    ): {
      readonly rows: readonly (Uint8Array | undefined)[];
      readonly finished: boolean;
    };
    /** Moves to the first key at or after `target`, or in reverse order to the last key at or before it. */
    _seekSync(target: Uint8Array): void;
    _closeSync(): void;
    close(): Promise<void>;
  }

  export class RocksLevel {
    constructor(directory: string, options: RocksOptions);
    /** Attaches to a database that another thread has opened. Closing it would close it for all threads. */
    static open(handle: bigint, options: object): Promise<RocksLevel>;
    /** The address of the native database, which other threads pass to `RocksLevel.open`. */
    readonly handle: bigint;
    open(): Promise<void>;
    close(): Promise<void>;
    batch(): RocksBatch;
    /** Unregisters a batch or iterator from the database, which a synchronous close does not do. */
    detachResource(resource: RocksBatch | RocksIterator): void;
    iterator(options: object): RocksIterator;
    clear(options: object): Promise<void>;
    getProperty(name: string): string;
    /**
     * Returns `null` for the keys that it skips once the values exceed `highWaterMarkBytes` (default 2 GiB).
     */
    _getManySync(
      keys: readonly Uint8Array[],
      options: { readonly highWaterMarkBytes?: number },
    ): readonly (Uint8Array | undefined | null)[];
  }
}
