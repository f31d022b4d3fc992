/**
 * Estimates the disk space of each replica from the key ranges of the engine's files, because the
 * RocksDB binding cannot measure a range. A file within one replica counts for it in full. A file
 * that spans several is divided by their uncompressed sizes: of 4 MiB that span replicas of 10 and
 * 30 MiB, they get 1 and 3 MiB.
 */
import { replicaPrefixBytes, type Engine, type EngineFile } from '../../storage/index.js';
import type { Clock } from '../observe/clock.js';

/** The shortest time for which a measurement is reused. */
const reuseMsMin = 1000;
/** Listing the files holds the event loop, so a node with many files does it less often. */
const reuseMsPerFile = 10;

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
  private readonly engine: Pick<Engine, 'listFiles'>;
  private readonly clock: Clock;
  private readonly listReplicas: () => readonly StoredReplica[];
  private measurements: ReadonlyMap<string, Measurement> = new Map();
  private expiresAtMs = -Infinity;

  constructor(
    engine: Pick<Engine, 'listFiles'>,
    clock: Clock,
    listReplicas: () => readonly StoredReplica[],
  ) {
    this.engine = engine;
    this.clock = clock;
    this.listReplicas = listReplicas;
  }

  /** Returns the disk space of a replica. Data that has not been measured yet counts as uncompressed. */
  estimateDiskBytes({ prefix, bytes }: StoredReplica): number {
    const nowMs = this.clock.monotonicMs();
    if (this.engine.listFiles !== undefined && nowMs >= this.expiresAtMs) {
      const files = this.engine.listFiles();
      this.measurements = divideFiles(files, this.listReplicas());
      this.expiresAtMs = nowMs + Math.max(reuseMsMin, reuseMsPerFile * files.length);
    }
    const measured = this.measurements.get(encodePrefix(prefix));
    if (measured === undefined) return bytes;
    // The share is limited, because a shared file may mostly hold a replica that has been deleted.
    const sharedBytes = Math.min(measured.sharedBytes, measured.bytes);
    return Math.ceil(measured.ownBytes + sharedBytes + Math.max(0, bytes - measured.bytes));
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
  for (const file of files) {
    const [first, last] = [encodePrefix(file.firstKey), encodePrefix(file.lastKey)];
    if (first === last) {
      const owner = measurements.get(first);
      if (owner !== undefined) owner.ownBytes += file.bytes;
      continue;
    }
    const sharing = entries.filter(
      ([prefix, { bytes }]) => bytes > 0 && prefix >= first && prefix <= last,
    );
    const totalBytes = sharing.reduce((sum, [, { bytes }]) => sum + bytes, 0);
    for (const [, each] of sharing) each.sharedBytes += (file.bytes * each.bytes) / totalBytes;
  }
  return measurements;
}

/** Returns the replica prefix of a key as a string that sorts like the key. */
function encodePrefix(key: Uint8Array): string {
  return Buffer.from(key.subarray(0, replicaPrefixBytes)).toString('hex');
}
