/**
 * The functions that reader threads run. They read records only to load their blocks into RocksDB's
 * block cache, which all threads share, and return no values.
 *
 * Keys cross threads as latin1 strings, because cloning a view would copy its whole buffer.
 */
import type { RocksLevel } from 'rocksdb';
import { asBuffer } from '../buffers.js';
import type { WorkerFunction } from '../worker-pool.js';
import { countPageKeys, observeRead, type ObservedRead } from './disk-monitor.js';

export interface KeysToLoad {
  readonly keys: readonly string[];
  /** The thread stops after the value that reaches this total. */
  readonly bytesMax: number;
}

export interface PageToLoad {
  readonly start: string;
  readonly end: string;
  readonly reverse: boolean;
  readonly lengthMax: number;
  readonly bytesMax: number;
}

export const encodeKey = (key: Uint8Array): string => asBuffer(key).toString('latin1');

const decodeKey = (key: string): Buffer => Buffer.from(key, 'latin1');

/** Reads keys in order, at least one, and returns the lengths of their values: 0 for an absent key. */
export const loadKeys: WorkerFunction<KeysToLoad, ObservedRead<readonly number[]>> = {
  module: import.meta.url,
  name: 'loadKeys',
  run: (db, { keys, bytesMax }) =>
    observeRead(keys.length, () => {
      const lengths: number[] = [];
      let bytes = 0;
      for (const key of keys) {
        const length = db._getManySync([decodeKey(key)], {})[0]?.length ?? 0;
        lengths.push(length);
        bytes += length;
        if (bytes >= bytesMax) break;
      }
      return lengths;
    }),
};

interface PageLength {
  readonly length: number;
}

/** Reads the first records of a range, or the last ones with `reverse`. */
export const loadPage: WorkerFunction<PageToLoad, ObservedRead<PageLength>> = {
  module: import.meta.url,
  name: 'loadPage',
  run: (db, page) => observeRead(countPageKeys, () => readPage(db, page)),
};

function readPage(
  db: RocksLevel,
  { start, end, reverse, lengthMax, bytesMax }: PageToLoad,
): PageLength {
  const iterator = db.iterator({
    gte: decodeKey(start),
    lt: decodeKey(end),
    reverse,
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    highWaterMarkBytes: bytesMax,
    fillCache: true,
  });
  try {
    return { length: iterator._nextvSync(lengthMax, {}).rows.length / 2 };
  } finally {
    iterator._closeSync();
    db.detachResource(iterator);
  }
}
