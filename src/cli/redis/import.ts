/**
 * Copies keys from a Redis server to Quorate. Each pass compares all keys and copies those that
 * differ, so repeated passes converge, and the last pass shows whether both sides are equal.
 */
import { runWorkers } from '../../parallel.js';
import { getDatabasePrefix, toStoredKey } from '../../slots/databases.js';
import { areStreamsEqual } from '../kv/stream-pages.js';
import { KeyRejected } from './connection.js';
import type { RedisStore, RedisValue } from './store.js';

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

/** Counts the keys of one category in the report, and keeps the first few as examples. */
export class KeyCountWithExamples {
  count = 0;
  readonly examples: { readonly key: Buffer; readonly detail: string }[] = [];

  add(key: Buffer, detail = ''): void {
    this.count += 1;
    if (this.examples.length < examplesMax) this.examples.push({ key, detail });
  }
}

const examplesMax = 10;

/** The results of one pass over all keys of an import. */
export class PassStats {
  /** The number of keys that already had the same value on both servers. */
  equal = 0;
  copied = 0;
  /** The keys that are still missing in the target, or have another value there. */
  readonly different = new KeyCountWithExamples();
  /** The keys that exist only in the target. */
  readonly extra = new KeyCountWithExamples();
  /** The keys that could not be copied, by category of problem. */
  readonly rejected = new Map<string, KeyCountWithExamples>();

  addRejected(key: Buffer, { kind, message }: KeyRejected): void {
    const group = this.rejected.get(kind) ?? new KeyCountWithExamples();
    this.rejected.set(kind, group);
    group.add(key, message === kind ? '' : message);
  }

  /** The number of keys that differ or could not be copied. */
  get problems(): number {
    return [this.different, ...this.rejected.values()].reduce((sum, { count }) => sum + count, 0);
  }
}

export class RedisImport {
  private readonly source: RedisStore;
  private readonly target: RedisStore;
  private readonly options: ImportOptions;
  private readonly database: number;
  private readonly onProgress: (keys: number) => void;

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
    // An empty source more likely means a wrong server or database than a wish to delete every key.
    if (this.options.deletes && isEmpty)
      throw new Error('--delete would delete all selected keys, because the source has none');
    const { pattern } = this.options;
    const prefix = getDatabasePrefix(this.database);
    const storedPattern = this.database === 0 ? pattern : `${prefix.toString()}${pattern ?? '*'}`;
    await this.forEachKey(this.target.keys(storedPattern), async (key) => {
      if (await this.source.has(key.subarray(prefix.length))) return;
      if (this.options.deletes) await this.target.delete(key);
      stats.extra.add(key);
    });
  }

  private async syncKey(
    key: Buffer,
    verifies: boolean,
  ): Promise<'gone' | 'equal' | 'copied' | 'different'> {
    const value = await this.source.read(key);
    if (value === undefined) return 'gone';
    const stored = toStoredKey(this.database, key);
    const found = await this.target.read(stored);
    if (await this.isSameValue(key, value, found)) return 'equal';
    const { copies, replaces } = this.options;
    if (copies && (found === undefined || replaces)) {
      await this.target.write(stored, value, replaces, this.source.readPages(key, value.type));
      if (!verifies || (await this.isSameValue(key, value, await this.target.read(stored))))
        return 'copied';
    }
    return this.isAboutToExpire(value) ? 'gone' : 'different';
  }

  private async isSameValue(
    key: Buffer,
    value: RedisValue,
    found: RedisValue | undefined,
  ): Promise<boolean> {
    const { type, strings, expiresAtMs } = value;
    if (
      type !== found?.type ||
      (expiresAtMs === 0) !== (found.expiresAtMs === 0) ||
      Math.abs(expiresAtMs - found.expiresAtMs) > this.source.toleranceMs
    )
      return false;
    if (strings !== undefined && found.strings !== undefined)
      return (
        strings.length === found.strings.length &&
        strings.every((string, at) => string === found.strings?.[at])
      );
    const { source, target } = this;
    const stored = toStoredKey(this.database, key);
    const lengths = await Promise.all([
      source.readLength(key, type),
      target.readLength(stored, type),
    ]);
    if (lengths[0] !== lengths[1]) return false;
    if (type === 'stream')
      return areStreamsEqual(source.readPages(key, type), target.readPages(stored, type));
    // Fields and members are unique, so if the lengths match and the target contains every source
    // element, the collections are equal.
    return target.containsAll(stored, type, source.readPages(key, type));
  }

  /**
   * Returns true if the value expires about now. It may then have expired on one server but not yet
   * on the other.
   */
  private isAboutToExpire({ expiresAtMs }: RedisValue): boolean {
    return expiresAtMs !== 0 && expiresAtMs <= Date.now() + this.source.toleranceMs;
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
