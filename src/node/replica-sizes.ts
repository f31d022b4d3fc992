/**
 * Estimates the disk space of each replica from the key ranges of the engine's files, because the
 * RocksDB binding cannot measure a range. A file within one replica counts for it in full. A file
 * that spans several is divided by their uncompressed sizes: of 4 MiB that span replicas of 10 and
 * 30 MiB, they get 1 and 3 MiB.
 *
 * Listing the files blocks the event loop. An engine with too many is therefore treated as a single
 * file, which gives all its replicas the same compression ratio.
 */
import { replicaPrefixBytes, type Engine, type EngineFile } from '../../storage/index.js';
import { KiB } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { bisect, sumBy } from '../runtime/collections.js';

/** The shortest time for which a measurement is reused. */
const reuseMsMin = 1000;
/** A measurement is reused for this long per file, so that a node with many files lists them rarely. */
const reuseMsPerFile = 10;
/** The files are listed only up to this number. With short keys, that takes about 15 ms. */
const listedFilesMax = 2000;
/** A listing contains two keys per file. Parsing this many bytes of them takes about 30 ms. */
const listedKeyBytesMax = 512 * KiB;

type MeasuredEngine = Pick<Engine, 'listFiles' | 'statistics'>;

export interface StoredReplica {
  /** The prefix of all its engine keys. */
  readonly prefix: Uint8Array;
  /** The uncompressed size of its data. */
  readonly bytes: number;
}

interface Measurement {
  readonly bytes: number;
  /** The size of the files that hold only this replica. */
  ownBytes: number;
  /** The replica's share of the other files. */
  sharedBytes: number;
}

export class ReplicaSizes {
  private readonly engine: MeasuredEngine;
  private readonly clock: Clock;
  private readonly listReplicas: () => readonly StoredReplica[];
  private measurements: ReadonlyMap<string, Measurement> = new Map();
  private expiresAtMs = -Infinity;
  /** The average size of a file's first and last key together, in the last listing. */
  private keyBytesPerFile = 0;

  constructor(engine: MeasuredEngine, clock: Clock, listReplicas: () => readonly StoredReplica[]) {
    this.engine = engine;
    this.clock = clock;
    this.listReplicas = listReplicas;
  }

  /** Returns the disk space of a replica. Data that has not been measured yet counts as uncompressed. */
  estimateDiskBytes({ prefix, bytes }: StoredReplica): number {
    const nowMs = this.clock.monotonicMs();
    if (this.engine.listFiles !== undefined && nowMs >= this.expiresAtMs) {
      const files = this.listFiles();
      this.measurements = divideFiles(files, this.listReplicas());
      this.expiresAtMs = nowMs + Math.max(reuseMsMin, reuseMsPerFile * files.length);
    }
    const measured = this.measurements.get(encodePrefix(prefix));
    if (measured === undefined) return bytes;
    // The share is limited, because a shared file may mostly hold a replica that has been deleted.
    const sharedBytes = Math.min(measured.sharedBytes, measured.bytes);
    return Math.ceil(measured.ownBytes + sharedBytes + Math.max(0, bytes - measured.bytes));
  }

  /** Lists the engine's files. If that would take too long, returns one file that stands for them all. */
  private listFiles(): readonly EngineFile[] {
    const statistics = this.engine.statistics();
    const count = Object.entries(statistics)
      .filter(([name]) => name.startsWith('num-files-at-level'))
      .reduce((sum, [, files]) => sum + files, 0);
    if (count > listedFilesMax || count * this.keyBytesPerFile > listedKeyBytesMax) {
      const bytes =
        (statistics['total-sst-files-size'] ?? 0) + (statistics['cur-size-all-mem-tables'] ?? 0);
      return [{ bytes, firstKey: Buffer.alloc(0), lastKey: Buffer.of(0xff) }];
    }
    const files = this.engine.listFiles?.() ?? [];
    const keyBytes = sumBy(files, (file) => file.firstKey.length + file.lastKey.length);
    this.keyBytesPerFile = keyBytes / Math.max(1, files.length);
    return files;
  }
}

function divideFiles(
  files: readonly EngineFile[],
  replicas: readonly StoredReplica[],
): ReadonlyMap<string, Measurement> {
  const entries = replicas.map(({ prefix, bytes }): [string, Measurement] => [
    encodePrefix(prefix),
    { bytes, ownBytes: 0, sharedBytes: 0 },
  ]);
  const measurements = new Map(entries);
  const sorted = entries.filter(([, { bytes }]) => bytes > 0).sort(([a], [b]) => (a < b ? -1 : 1));
  for (const file of files) {
    const [first, last] = [encodePrefix(file.firstKey), encodePrefix(file.lastKey)];
    if (first === last) {
      const owner = measurements.get(first);
      if (owner !== undefined) owner.ownBytes += file.bytes;
      continue;
    }
    const sharing = sorted.slice(
      bisect(sorted, ([prefix]) => prefix < first),
      bisect(sorted, ([prefix]) => prefix <= last),
    );
    const totalBytes = sumBy(sharing, ([, { bytes }]) => bytes);
    for (const [, each] of sharing) each.sharedBytes += (file.bytes * each.bytes) / totalBytes;
  }
  return measurements;
}

/** Returns the replica prefix of a key as a string that sorts like the key. */
function encodePrefix(key: Uint8Array): string {
  return Buffer.from(key.subarray(0, replicaPrefixBytes)).toString('hex');
}
