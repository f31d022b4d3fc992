/**
 * Copies the keys of RDB snapshots into Quorate. A snapshot's checksum comes last, so a first pass reads
 * each to its end: nothing is written or deleted until all checksums are verified.
 *
 * That pass also puts the small keys into a spool, from which they are written slot by slot, in large
 * transactions. A second pass over the file copies the other keys one by one. It handles all keys if
 * they must be compared with Quorate's.
 */
import { runWorkers } from '../../runtime/parallel.js';
import { messageOf } from '../../runtime/errors.js';
import type { FileHooks, RdbKey } from '../../rdb/file-reader.js';
import { findDatabase } from '../../slots/databases.js';
import { appendBytesMax } from '../kv/collection-steps.js';
import { KeyRejected, type RedisArgv } from './connection.js';
import { clampKeyExpiry } from './expiry.js';
import { SpoolError } from './follow/spool.js';
import { beginValue, hasExpired, mayHaveVanished, measureBatch, type RedisValue } from './value.js';
import { rejectUnsafeDelete, type ImportRequest } from './import-session.js';
import { KeyFingerprints } from './key-fingerprints.js';
import { emptySourceMessage, toStoredPattern, type KeySelection } from './key-selection.js';
import { PassStats } from './report.js';
import type { SkippedData } from './skipped-keys.js';
import { SlotSpool, type SpooledKey } from './slot-spool.js';
import { readSnapshotKeys, startProgress, type SnapshotFile } from './snapshot-file.js';
import { buildBatchCommands, decodeSpooledKey } from './spooled-keys.js';
import type { RedisStore } from './store.js';

/** Called after each attempt to write a key, with the written value or the reason for its rejection. */
type CopyListener = (stored: Buffer, result: RedisValue | KeyRejected) => void;

/** What the first pass has found in a snapshot. */
interface CheckedSnapshot {
  version: number;
  /** The file's auxiliary fields that an import needs. */
  readonly properties: Map<string, string>;
  /** The selected small keys, or undefined if the second pass must copy them too. */
  spool: SlotSpool | undefined;
  /** True if a selected key is not small. */
  hasOtherKeys: boolean;
}

const neededProperties: ReadonlySet<string> = new Set(['repl-stream-db', 'aof-base', 'ctime']);

/** The second pass copies values concurrently, in groups of up to this many keys. */
const groupKeysMax = 4096;
/** A group of the second pass ends once its values have this many elements. */
const groupElementsMax = 50_000;
/** A group of the second pass ends once its values have this size. */
const groupBytesMax = 8 * appendBytesMax;
/** This many keys of a refused batch are written concurrently. */
const singleKeysMax = 16;
/**
 * Limits the skipped databases and modules in the report, because a damaged file could name any
 * number.
 */
const reportedKindsMax = 1000;

export class SnapshotImport {
  readonly stats = new PassStats();
  /** The databases that are empty in the source, and in which `--delete` has left selected keys. */
  readonly sparedDatabases: number[] = [];
  private selectedKeyCount = 0;
  /** The databases of Quorate for which the snapshots have keys. */
  private readonly usedDatabases = new Set<number>();
  private readonly target: RedisStore;
  private readonly selection: KeySelection;
  private readonly request: ImportRequest;
  /** The stored names of the snapshots' keys. They are collected only for `--delete`. */
  private readonly fingerprints = new KeyFingerprints();
  private readonly skippedKeyCounts = new Map<number, number>();
  private readonly checked = new Map<SnapshotFile, CheckedSnapshot>();
  private readonly omissions = new Set<string>();
  /** True if no key needs to be compared before it is written. */
  private skipsComparison = false;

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
    const found: CheckedSnapshot = {
      version: 0,
      properties: new Map(),
      spool: this.request.copies && this.target.canRestore ? new SlotSpool() : undefined,
      hasOtherKeys: false,
    };
    this.checked.set(file, found);
    const hooks: FileHooks = {
      onOmission: this.noteOmission,
      onVersion: (version) => (found.version = version),
      onProperty: (name, value) => neededProperties.has(name) && found.properties.set(name, value),
      onSmallKey: ({ key: name, encoding, value, expandedBytes }, database, timeMs) => {
        const [key, expiresAtMs] = [this.countKey(database, name), clampKeyExpiry(timeMs)];
        if (key === undefined) return;
        useSpool(found, (spool) => spool.add({ key, encoding, value, expandedBytes, expiresAtMs }));
      },
    };
    for await (const { database, key } of readSnapshotKeys(file, 'checking', hooks))
      if (this.countKey(database, key) !== undefined) found.hasOtherKeys = true;
    useSpool(found, (spool) => spool.finish());
    return Math.max(0, Number(found.properties.get('repl-stream-db') ?? 0));
  }

  /** Returns an auxiliary field of a snapshot that has been checked. */
  getProperty(file: SnapshotFile, name: 'aof-base' | 'ctime'): string | undefined {
    return this.checked.get(file)?.properties.get(name);
  }

  /** Counts a key of the first pass. Returns its name in Quorate, or undefined if it is not imported. */
  private countKey(database: number, key: Buffer): Buffer | undefined {
    const { selection, skippedKeyCounts: counts } = this;
    const targetDatabase = selection.databases.get(database);
    if (targetDatabase !== undefined) this.usedDatabases.add(targetDatabase);
    else if (counts.size < reportedKindsMax) counts.set(database, (counts.get(database) ?? 0) + 1);
    const stored = selection.findStoredKey(database, key);
    if (stored === undefined) return undefined;
    this.selectedKeyCount++;
    if (this.request.deletes) this.fingerprints.add(stored);
    return stored;
  }

  /** Called once all snapshots are checked. With `--delete`, it deletes the keys that none of them has. */
  async prepareTarget(): Promise<void> {
    const { request, usedDatabases } = this;
    const isEmpty =
      request.copies && !request.replaces && (await this.findTargetKey()) === undefined;
    this.skipsComparison = request.replaces || isEmpty;
    if (!request.deletes) return;
    if (this.selectedKeyCount === 0) throw new Error(emptySourceMessage);
    if (usedDatabases.size === 1 && usedDatabases.has(0)) rejectUnsafeDelete(this.skipped, request);
    // Keys in a database that the snapshots do not use are only reported, because they may belong
    // to another application.
    for (const database of this.selection.databases.values())
      if (!usedDatabases.has(database) && (await this.findTargetKey([database])) !== undefined)
        this.sparedDatabases.push(database);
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

  /** Copies or compares the keys of a snapshot that has been checked. */
  async copy(file: SnapshotFile, listener?: CopyListener): Promise<void> {
    const found = this.checked.get(file);
    if (found === undefined) throw new RangeError(`${file.name} has not been checked`);
    const { spool, version, hasOtherKeys } = found;
    if (spool === undefined || !this.skipsComparison) {
      spool?.close();
      const step = this.request.copies ? 'copying' : 'comparing';
      return this.copyOneByOne(readSnapshotKeys(file, step), listener);
    }
    const progress = startProgress('copying', spool.keyCount);
    let keyCount = 0;
    try {
      await runWorkers(this.request.concurrency, spool.listBatches(), async (batches) => {
        for (const batch of batches) {
          await this.copyBatch(batch, version, listener);
          keyCount += batch.length;
          progress.show(keyCount, keyCount);
        }
      });
    } finally {
      progress.stop();
      spool.close();
    }
    if (!hasOtherKeys) return;
    const skipSmallKeys = { onSmallKey: () => undefined };
    await this.copyOneByOne(readSnapshotKeys(file, 'copying large keys', skipSmallKeys), listener);
  }

  /**
   * Writes small keys of one slot in one transaction. If Quorate refuses it, they are written singly, so
   * that the report names the key at fault, and all others are copied.
   */
  private async copyBatch(
    batch: readonly SpooledKey[],
    version: number,
    listener: CopyListener | undefined,
  ): Promise<void> {
    const [live, singles]: [SpooledKey[], SpooledKey[]] = [[], []];
    for (const each of batch) (hasExpired(each.expiresAtMs) ? singles : live).push(each);
    if (await this.tryWrite(buildBatchCommands(live, version, this.request.replaces))) {
      this.stats.copied += live.length;
      for (const each of listener === undefined ? [] : live) {
        const value = await decodeSpooledKey(each, version);
        if (value !== undefined) listener?.(each.key, value);
      }
    } else singles.push(...live);
    await runWorkers(Math.min(singles.length, singleKeysMax), singles, async (keys) => {
      // The name is copied, because the report may keep it, and it is a view of a whole block.
      for (const each of keys)
        await this.copyKey(Buffer.from(each.key), await decodeSpooledKey(each, version), listener);
    });
  }

  /** Resolves to false if Quorate refuses one of the commands. It may have applied the others. */
  private async tryWrite(commands: readonly RedisArgv[]): Promise<boolean> {
    const { connection } = this.target;
    const [first, second] = commands;
    if (first === undefined) return true;
    try {
      const replies =
        second === undefined
          ? [await connection.executeArgv(first)]
          : await connection.executeTransaction(commands);
      return replies.every((reply) => reply !== 0 && reply !== null);
    } catch (error) {
      if (error instanceof KeyRejected) return false;
      throw error;
    }
  }

  private async copyOneByOne(
    entries: AsyncIterable<RdbKey>,
    listener: CopyListener | undefined,
  ): Promise<void> {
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
    for await (const entry of entries) {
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
    listener: CopyListener | undefined,
  ): Promise<void> {
    const { target, stats, skipsComparison, request } = this;
    try {
      if (value instanceof KeyRejected) throw value;
      if (value === undefined) {
        if (request.deletes) await target.delete(stored);
        stats.expired++;
        return;
      }
      const found = skipsComparison ? 'absent' : await target.compare(stored, value);
      // A snapshot's large value cannot be read again after a comparison.
      const isMissing =
        found === 'absent' || (found === 'vanished' && value.laterBatches === undefined);
      if (isMissing && request.copies && (await target.write(stored, value, request.replaces))) {
        stats.copied++;
        listener?.(stored, value);
      } else if (found === 'equal') stats.equal++;
      else if (mayHaveVanished(value)) stats.expired++;
      else stats.different.add(stored);
    } catch (error) {
      if (!(error instanceof KeyRejected)) throw error;
      stats.addRejected(stored, error);
      listener?.(stored, error);
    }
  }

  private async *listTargetKeys(databases: Iterable<number>): AsyncGenerator<readonly Buffer[]> {
    for (const database of databases)
      for await (const page of this.target.keys(toStoredPattern(database, this.request.pattern)))
        yield page.filter((key) => findDatabase(key) === database);
  }
}

/** Writes to a snapshot's spool. The import works without one, so a full disk only makes it slower. */
function useSpool(snapshot: CheckedSnapshot, write: (spool: SlotSpool) => void): void {
  const { spool } = snapshot;
  if (spool === undefined) return;
  try {
    write(spool);
  } catch (error) {
    if (!(error instanceof SpoolError)) throw error;
    spool.close();
    snapshot.spool = undefined;
    console.error(
      `cannot sort the keys in TMPDIR (${messageOf(error.cause)}), so they are copied more slowly`,
    );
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
