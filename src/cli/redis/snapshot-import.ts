/**
 * Copies the keys of RDB snapshots into Quorate. A snapshot's checksum comes last, so each is read twice:
 * nothing is written or deleted until the checksums of all snapshots are verified (rule D460).
 */
import { runWorkers } from '../../parallel.js';
import type { RdbKey } from '../../rdb/file-reader.js';
import { findDatabase } from '../../slots/databases.js';
import { appendBytesMax } from '../kv/collection-steps.js';
import { KeyRejected } from './connection.js';
import { beginValue, hasExpired, measureBatch, type RedisValue } from './value.js';
import { rejectUnsafeDelete, type ImportRequest } from './import-session.js';
import { KeyFingerprints } from './key-fingerprints.js';
import { emptySourceMessage, toStoredPattern, type KeySelection } from './key-selection.js';
import { PassStats } from './report.js';
import type { SkippedData } from './skipped-keys.js';
import { readSnapshotKeys, type SnapshotFile } from './snapshot-file.js';
import type { RedisStore } from './store.js';

/** Called after each attempt to write a key, with the written value or the reason for its rejection. */
type CopyListener = (stored: Buffer, result: RedisValue | KeyRejected) => void;

/** Small values are copied concurrently, in groups of up to this many keys, elements and bytes. */
const [groupKeysMax, groupElementsMax, groupBytesMax] = [4096, 50_000, 8 * appendBytesMax];
/**
 * Limits the skipped databases and modules in the report, because a damaged file could name any
 * number.
 */
const reportedKindsMax = 1000;

export class SnapshotImport {
  readonly stats = new PassStats();
  readonly warnings: string[] = [];
  private selectedKeyCount = 0;
  /** The databases of Quorate for which the snapshots have keys. */
  private readonly usedDatabases = new Set<number>();
  private readonly target: RedisStore;
  private readonly selection: KeySelection;
  private readonly request: ImportRequest;
  /** The stored names of the snapshots' keys. They are collected only for `--delete`. */
  private readonly fingerprints = new KeyFingerprints();
  private readonly skippedKeyCounts = new Map<number, number>();
  private readonly omissions = new Set<string>();
  /** True if no key needs to be compared before it is written. */
  private overwrites = false;

  constructor(target: RedisStore, selection: KeySelection, request: ImportRequest) {
    this.target = target;
    this.selection = selection;
    this.request = request;
  }

  get skipped(): SkippedData {
    const databases = Array.from(this.skippedKeyCounts, ([database, keys]) => ({ database, keys }));
    return { databases, functions: 0, isStaleReplica: false, others: [...this.omissions] };
  }

  readonly noteOmission = (what: string): void => {
    if (this.omissions.size < reportedKindsMax) this.omissions.add(what);
  };

  /**
   * Runs the first pass over a snapshot, which verifies the file and writes nothing. Resolves to the
   * database that is selected at the start of the replication stream that follows the snapshot.
   */
  async check(file: SnapshotFile): Promise<number> {
    const { selection, skippedKeyCounts: counts } = this;
    let streamDatabase = 0;
    const onProperty = (name: string, value: string): void => {
      if (name === 'repl-stream-db') streamDatabase = Math.max(0, Number(value));
    };
    const keys = readSnapshotKeys(file, 'checking', { onProperty, onOmission: this.noteOmission });
    for await (const { database, key } of keys) {
      const targetDatabase = selection.databases.get(database);
      if (targetDatabase !== undefined) this.usedDatabases.add(targetDatabase);
      else if (counts.size < reportedKindsMax)
        counts.set(database, (counts.get(database) ?? 0) + 1);
      const stored = selection.findStoredKey(database, key);
      if (stored === undefined) continue;
      this.selectedKeyCount++;
      if (this.request.deletes) this.fingerprints.add(stored);
    }
    return streamDatabase;
  }

  /** Called once all snapshots are checked. With `--delete`, it deletes the keys that none of them has. */
  async prepareTarget(): Promise<void> {
    const { request, usedDatabases } = this;
    const isEmpty =
      request.copies && !request.replaces && (await this.findTargetKey()) === undefined;
    this.overwrites = request.replaces || isEmpty;
    if (!request.deletes) return;
    if (this.selectedKeyCount === 0) throw new Error(emptySourceMessage);
    if (usedDatabases.size === 1 && usedDatabases.has(0)) rejectUnsafeDelete(this.skipped, request);
    // Keys in a database that the snapshots do not use only cause a warning, because they may belong
    // to another application.
    for (const database of this.selection.databases.values())
      if (!usedDatabases.has(database) && (await this.findTargetKey([database])) !== undefined)
        this.warnings.push(
          `database ${database} is empty in the snapshot, so --delete has spared the keys that it had in Quorate`,
        );
    for await (const page of this.listTargetKeys(usedDatabases))
      await runWorkers(request.concurrency, page, async (keys) => {
        for (const key of keys) {
          if (this.fingerprints.has(key)) continue;
          await this.target.delete(key);
          this.stats.extra.add(key);
        }
      });
  }

  /** Returns one of the selected keys that Quorate has in these databases, if there is any. */
  async findTargetKey(
    databases: Iterable<number> = this.usedDatabases,
  ): Promise<Buffer | undefined> {
    for await (const [key] of this.listTargetKeys(databases)) if (key !== undefined) return key;
    return undefined;
  }

  /** Reads a snapshot for the second time, and copies or compares its keys. */
  async copy(file: SnapshotFile, listener: CopyListener = () => undefined): Promise<void> {
    let [group, elementCount, bytes]: [(readonly [Buffer, SnapshotValue])[], number, number] = [
      [],
      0,
      0,
    ];
    const copyGroup = async (): Promise<void> => {
      await runWorkers(this.request.concurrency, group, async (keys) => {
        for (const [stored, found] of keys) await this.copyKey(stored, found, listener);
      });
      [group, elementCount, bytes] = [[], 0, 0];
    };
    for await (const entry of readSnapshotKeys(
      file,
      this.request.copies ? 'copying' : 'comparing',
    )) {
      const stored = this.selection.findStoredKey(entry.database, entry.key);
      if (stored === undefined) continue;
      const found = await beginSnapshotValue(entry);
      const value = found instanceof KeyRejected ? undefined : found;
      group.push([Buffer.from(stored), found]);
      elementCount += value?.firstBatch.length ?? 0;
      bytes += measureBatch(value?.firstBatch ?? []);
      const isFull =
        group.length === groupKeysMax || elementCount >= groupElementsMax || bytes >= groupBytesMax;
      // The rest of a large collection must be read before the file's next key.
      if (isFull || value?.laterBatches !== undefined) await copyGroup();
    }
    await copyGroup();
  }

  private async copyKey(
    stored: Buffer,
    value: SnapshotValue,
    listener: CopyListener,
  ): Promise<void> {
    const { target, stats, overwrites, request } = this;
    try {
      if (value instanceof KeyRejected) throw value;
      if (value === undefined) {
        if (request.deletes) await target.delete(stored);
        stats.expired++;
        return;
      }
      const found = overwrites ? 'absent' : await target.compare(stored, value);
      if (found === 'absent' && request.copies) {
        await target.write(stored, value, overwrites);
        stats.copied++;
        listener(stored, value);
      } else if (found === 'equal') stats.equal++;
      else if (found === 'absent' && hasExpired(value.expiresAtMs)) stats.expired++;
      else stats.different.add(stored);
    } catch (error) {
      if (!(error instanceof KeyRejected)) throw error;
      stats.addRejected(stored, error);
      listener(stored, error);
    }
  }

  private async *listTargetKeys(databases: Iterable<number>): AsyncGenerator<readonly Buffer[]> {
    for (const database of databases)
      for await (const page of this.target.keys(toStoredPattern(database, this.request.pattern)))
        yield page.filter((key) => findDatabase(key) === database);
  }
}

/** What a snapshot has under a key: a value, the reason why it cannot be copied, or undefined if it has expired. */
type SnapshotValue = RedisValue | KeyRejected | undefined;

async function beginSnapshotValue({ value, expiresAtMs }: RdbKey): Promise<SnapshotValue> {
  if (value instanceof KeyRejected) return hasExpired(expiresAtMs) ? undefined : value;
  return beginValue(value.type, expiresAtMs, value.elements).catch((error: unknown) => {
    if (error instanceof KeyRejected) return error;
    throw error;
  });
}
