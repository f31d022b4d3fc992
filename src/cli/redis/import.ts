/**
 * Copies keys from a Redis server to Quorate. Each pass compares all keys and copies those that
 * differ, so repeated passes converge, and the last pass shows whether both sides are equal.
 */
import { MiB } from '../../runtime/bytes.js';
import { runWorkers } from '../../runtime/parallel.js';
import { createTooLargeError, stringBytesMax, type ValueType } from '../../rdb/format.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { getDatabasePrefix, toStoredKey } from '../../slots/databases.js';
import { KeyRejected } from './connection.js';
import { mayHaveVanished, type RedisValue } from './value.js';
import { emptySourceMessage, toStoredPattern } from './key-selection.js';
import { PassStats } from './report.js';
import type { RedisStore } from './store.js';

export interface ImportOptions {
  /** A glob pattern that selects keys, as in SCAN's MATCH. If undefined, all keys are selected. */
  readonly pattern: string | undefined;
  readonly concurrency: number;
  /**
   * The database that receives the keys. Its keys are accessed by their stored names, because the
   * cluster port has no SELECT.
   */
  readonly targetDatabase?: number | undefined;
  /** Whether to copy keys that the target lacks. */
  readonly copies: boolean;
  /** Whether to also overwrite keys that have a different value in the target. */
  readonly replaces: boolean;
  /** Whether to delete target keys that the source lacks. */
  readonly deletes: boolean;
}

/** Strings above this size are copied one at a time, to limit memory use. */
const concurrentStringBytesMax = MiB;

type KeyOutcome = 'gone' | 'equal' | 'copied' | 'different';

export class RedisImport {
  private readonly source: RedisStore;
  private readonly target: RedisStore;
  private readonly options: ImportOptions;
  private readonly database: number;
  private readonly onProgress: (keys: number) => void;
  private readonly longStringMutex = new Semaphore(1);

  constructor(
    source: RedisStore,
    target: RedisStore,
    options: ImportOptions,
    onProgress: (keys: number) => void,
  ) {
    this.source = source;
    this.target = target;
    this.options = options;
    this.database = options.targetDatabase ?? 0;
    this.onProgress = onProgress;
  }

  /**
   * Compares every source key with the target, and copies it if the options allow. With `verifies`,
   * each copied key is read back. Several databases can share their `stats`.
   */
  async runCopyPass(verifies: boolean, stats = new PassStats()): Promise<PassStats> {
    await this.forEachKey(this.source.keys(this.options.pattern), async (key) => {
      const stored = toStoredKey(this.database, key);
      try {
        const outcome = await this.syncKey(key, verifies);
        if (outcome === 'different') stats.different.add(stored);
        else if (outcome !== 'gone') stats[outcome] += 1;
      } catch (error) {
        if (!(error instanceof KeyRejected)) throw error;
        stats.addRejected(stored, error);
      }
    });
    return stats;
  }

  /** Finds the keys that exist only in the target, and deletes them if the options allow. */
  async handleTargetOnlyKeys(stats: PassStats): Promise<void> {
    const isEmpty = stats.equal + stats.copied + stats.problems === 0;
    if (this.options.deletes && isEmpty) throw new Error(emptySourceMessage);
    const prefix = getDatabasePrefix(this.database);
    const pattern = toStoredPattern(this.database, this.options.pattern);
    await this.forEachKey(this.target.keys(pattern), async (key) => {
      if (await this.source.has(key.subarray(prefix.length))) return;
      if (this.options.deletes) await this.target.delete(key);
      stats.extra.add(key);
    });
  }

  private async syncKey(key: Buffer, verifies: boolean): Promise<KeyOutcome> {
    const type = await this.source.readType(key);
    if (type === undefined) return 'gone';
    const length = await this.source.readLength(key, type);
    const sync = (): Promise<KeyOutcome> => this.syncValue(key, type, length, verifies);
    if (type !== 'string' || length <= concurrentStringBytesMax) return sync();
    if (length > stringBytesMax) throw createTooLargeError(length);
    return this.longStringMutex.run(sync);
  }

  private async syncValue(
    key: Buffer,
    type: ValueType,
    length: number,
    verifies: boolean,
  ): Promise<KeyOutcome> {
    const { source, target, options } = this;
    const value = await source.read(key, type);
    if (value === undefined) return 'gone';
    const stored = toStoredKey(this.database, key);
    const terms = { length, toleranceMs: source.toleranceMs };
    const found = await target.compare(stored, value, terms);
    if (found === 'equal') return 'equal';
    if (options.copies && (found !== 'different' || options.replaces)) {
      const readAgain = async (): Promise<RedisValue | undefined> =>
        value.laterBatches === undefined ? value : source.read(key, type);
      const copy = found === 'absent' ? value : await readAgain();
      if (copy === undefined) return 'gone';
      const isWritten = await target.write(stored, copy, options.replaces);
      if (isWritten && !verifies) return 'copied';
      const expected = await readAgain();
      if (expected === undefined) return 'gone';
      if ((await target.compare(stored, expected, terms)) === 'equal') return 'copied';
    }
    // Only the source can tell whether the last field of a large hash has expired meanwhile.
    const isLargeHash = type === 'hash' && value.laterBatches !== undefined;
    const isGone =
      mayHaveVanished(value, source.toleranceMs) || (isLargeHash && !(await source.has(key)));
    return isGone ? 'gone' : 'different';
  }

  private async forEachKey(
    pages: AsyncIterable<readonly Buffer[]>,
    visit: (key: Buffer) => Promise<void>,
  ): Promise<void> {
    let done = 0;
    for await (const page of pages) {
      await runWorkers(this.options.concurrency, page, async (keys) => {
        for (const key of keys) await visit(key);
      });
      done += page.length;
      this.onProgress(done);
    }
  }
}
