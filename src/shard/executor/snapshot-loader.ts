/**
 * Reads the keys that jobs name only while they run, such as the undeclared keys of a script.
 *
 * Invariant: all reads come from one engine snapshot, and the slot's pins are those from before it
 * was opened. For example, a read-only script that reads `a` and then `b` never sees a
 * transfer between them half applied, although nothing validates its reads.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  readPageInSteps,
  slotKey,
} from '../../../storage/index.js';
import { MiB } from '../../runtime/bytes.js';
import { tooLargeError, type KvError } from '../../runtime/errors.js';
import { keySuccessor } from '../../slots/pins.js';
import { isExpired } from '../apply/state/stored-values.js';
import { decodeValue, type StoredValue } from '../apply/codecs/value-codec.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import type { FoundKey, KeyPage, KeyPageRange, KeySource } from '../values/key-source.js';
import type { ReadBudget } from '../values/keyspace.js';
import type { ElementReader } from '../values/stored-elements.js';
import { requireWithinBudget } from '../../config/job-budget.js';
import { lightJob } from './job-size.js';

/** The limits of one job, which bound its memory, its read set and the time it holds its slot. */
export const loadedBytesMax = 40 * MiB;
export const scannedKeysMax = 1_000_000;
/** A value of this size costs about as much time to read as one more key. */
const bytesPerEntry = 4096;

/** Counts the undeclared keys of one job. */
export class LoadedKeys {
  lookups = 0;
  private found = 0;
  private bytes = 0;

  /** Throws KvError if the job has read too much. */
  add(key: Uint8Array, record: Uint8Array | undefined): void {
    requireWithinBudget('lookups', ++this.lookups);
    if (record !== undefined) requireWithinBudget('keys', ++this.found);
    this.bytes += key.length + (record?.length ?? 0);
    if (this.bytes > loadedBytesMax)
      throw readTooMuchError('bytes of undeclared keys', loadedBytesMax);
  }
}

export interface SnapshotLoaderOptions {
  /** Throws KvError if a job may not load this many keys, because its commit would list them all. */
  readonly checkLookups?: ((count: number) => void) | undefined;
  readonly reader: ElementReader;
  readonly isInSlot: (key: Uint8Array) => boolean;
  /** The applied log time. A scan omits only the keys that had expired by then. */
  readonly appliedMs: number;
  /** Adds a key that was read to the snapshot's values, and decodes it. */
  readonly onLoaded: (key: Uint8Array, stored: StoredValue | undefined) => FoundKey;
}

export class SnapshotLoader implements KeySource, ReadBudget {
  readonly isInSlot: SnapshotLoaderOptions['isInSlot'];
  private readonly options: SnapshotLoaderOptions;
  private job = { keys: new LoadedKeys(), scannedKeys: 0 };
  private readonly allJobs = { keys: 0, bytes: 0 };

  constructor(options: SnapshotLoaderOptions) {
    this.options = options;
    this.isInSlot = options.isInSlot;
  }

  beginJob(): void {
    this.options.reader.beginJob();
    this.job = { keys: new LoadedKeys(), scannedKeys: 0 };
  }

  get isExhausted(): boolean {
    const { keys, bytes } = this.allJobs;
    return (
      this.options.reader.isExhausted || keys >= lightJob.loadedKeys || bytes >= loadedBytesMax
    );
  }

  load(key: Uint8Array): Awaitable<FoundKey> {
    this.options.checkLookups?.(this.job.keys.lookups + 1);
    const { reader } = this.options;
    const { prefix, slotInstance } = reader.source;
    const start = slotKey(prefix, slotInstance, KeyKind.value, key);
    const waiting = reader.preparePage(() => ({ start, end: keySuccessor(start), lengthMax: 1 }));
    return waiting?.then(() => this.read(key, start)) ?? this.read(key, start);
  }

  private read(key: Uint8Array, engineKey: Uint8Array): FoundKey {
    const { reader, onLoaded } = this.options;
    const value = reader.source.view.get(engineKey);
    const bytes = key.length + (value?.length ?? 0);
    reader.countSkipped(1 + bytes / bytesPerEntry);
    this.allJobs.keys++;
    this.allJobs.bytes += bytes;
    this.job.keys.add(key, value);
    return onLoaded(key, value && decodeValue(value));
  }

  async scan({ prefix: keyPrefix, after, lengthMax }: KeyPageRange): Promise<KeyPage> {
    const { reader, appliedMs } = this.options;
    const { prefix, slotInstance, view } = reader.source;
    const all = kindRange(prefix, slotInstance, KeyKind.value, keyPrefix);
    const next = after && keySuccessor(slotKey(prefix, slotInstance, KeyKind.value, after));
    const start = next !== undefined && Buffer.compare(next, all.start) > 0 ? next : all.start;
    if (Buffer.compare(start, all.end) >= 0) return { keys: [], last: undefined };
    const range = { start, end: all.end, lengthMax };
    await reader.preparePage(() => range);
    const found = (await readPageInSteps(view, range)).map(({ key, value }) => {
      reader.countSkipped(1 + value.length / bytesPerEntry);
      return { key: decodeSlotKey(key).userKey, stored: decodeValue(value) };
    });
    this.job.scannedKeys += found.length;
    if (this.job.scannedKeys > scannedKeysMax)
      throw readTooMuchError('keys in scans', scannedKeysMax);
    const keys = found
      .filter(({ stored }) => !isExpired(stored, appliedMs))
      .map(({ key, stored }) => ({ key, type: stored.type ?? ('string' as const) }));
    return { keys, last: found.at(-1)?.key };
  }
}

export function readTooMuchError(what: string, limit: number, remedy = 'do less at once'): KvError {
  return tooLargeError(
    `a command or script may read ${limit} ${what}, and has changed nothing: ${remedy}`,
    { limit },
  );
}
