/**
 * Copies keys from a Redis server to Quorate. Each pass compares all keys and copies those that
 * differ, so repeated passes converge, and the last pass shows whether both sides are equal.
 */
import { Refused } from './connection.js';
import type { Store, Value } from './store.js';

export interface Terms {
  /** A glob pattern that selects keys, as in SCAN's MATCH. If undefined, all keys are selected. */
  readonly pattern: string | undefined;
  readonly concurrency: number;
  /** Whether to copy keys that the target lacks. */
  readonly copies: boolean;
  /** Whether to also overwrite keys that have a different value in the target. */
  readonly replaces: boolean;
  /** Whether to delete target keys that the source lacks. */
  readonly deletes: boolean;
}

/** Counts the keys of one category in the report, and keeps the first few as examples. */
export class Group {
  count = 0;
  readonly examples: { readonly key: Buffer; readonly detail: string }[] = [];

  add(key: Buffer, detail = ''): void {
    this.count += 1;
    if (this.examples.length < examplesMax) this.examples.push({ key, detail });
  }
}

const examplesMax = 10;

export class Tally {
  equal = 0;
  copied = 0;
  readonly different = new Group();
  /** The keys that exist only in the target. */
  readonly extra = new Group();
  /** The keys that could not be copied, by category of problem. */
  readonly refused = new Map<string, Group>();

  refuse(key: Buffer, { kind, message }: Refused): void {
    const group = this.refused.get(kind) ?? new Group();
    this.refused.set(kind, group);
    group.add(key, message === kind ? '' : message);
  }

  get problems(): number {
    return [this.different, ...this.refused.values()].reduce((sum, { count }) => sum + count, 0);
  }
}

export class Import {
  private readonly source: Store;
  private readonly target: Store;
  private readonly terms: Terms;
  private readonly onProgress: (keys: number) => void;

  constructor(source: Store, target: Store, terms: Terms, onProgress: (keys: number) => void) {
    this.source = source;
    this.target = target;
    this.terms = terms;
    this.onProgress = onProgress;
  }

  /**
   * Compares every source key with the target, and copies it if the options allow. With `verifies`,
   * each copied key is read back.
   */
  async copy(checks: boolean): Promise<Tally> {
    const tally = new Tally();
    await this.forEachKey(this.source, async (key) => {
      try {
        const outcome = await this.settle(key, checks);
        if (outcome === 'different') tally.different.add(key);
        else if (outcome !== 'gone') tally[outcome] += 1;
      } catch (error) {
        if (!(error instanceof Refused)) throw error;
        tally.refuse(key, error);
      }
    });
    return tally;
  }

  /** Finds the keys that exist only in the target, and deletes them if the options allow. */
  async findExtra(tally: Tally): Promise<void> {
    const isEmpty = tally.equal + tally.copied + tally.problems === 0;
    // An empty source more likely means a wrong server or database than a wish to delete every key.
    if (this.terms.deletes && isEmpty)
      throw new Error('--delete would delete all selected keys, because the source has none');
    await this.forEachKey(this.target, async (key) => {
      if (await this.source.has(key)) return;
      if (this.terms.deletes) await this.target.delete(key);
      tally.extra.add(key);
    });
  }

  private async settle(
    key: Buffer,
    checks: boolean,
  ): Promise<'gone' | 'equal' | 'copied' | 'different'> {
    const value = await this.source.read(key);
    if (value === undefined) return 'gone';
    const found = await this.target.read(key);
    if (await this.isSame(key, value, found)) return 'equal';
    const { copies, replaces } = this.terms;
    if (copies && (found === undefined || replaces)) {
      await this.target.write(key, value, replaces, this.source.pages(key, value.type));
      if (!checks || (await this.isSame(key, value, await this.target.read(key)))) return 'copied';
    }
    return this.isDue(value) ? 'gone' : 'different';
  }

  private async isSame(key: Buffer, value: Value, found: Value | undefined): Promise<boolean> {
    const { type, words, expiresAtMs } = value;
    if (
      type !== found?.type ||
      (expiresAtMs === 0) !== (found.expiresAtMs === 0) ||
      Math.abs(expiresAtMs - found.expiresAtMs) > this.source.toleranceMs
    )
      return false;
    if (words !== undefined && found.words !== undefined)
      return (
        words.length === found.words.length && words.every((word, at) => word === found.words?.[at])
      );
    const { source, target } = this;
    const lengths = await Promise.all([source.length(key, type), target.length(key, type)]);
    // Fields and members are unique, so if the lengths match and the target contains every source
    // element, the collections are equal.
    return lengths[0] === lengths[1] && target.hasAll(key, type, source.pages(key, type));
  }

  /**
   * Returns true if the value expires about now, in which case it may already be gone on only one
   * side.
   */
  private isDue({ expiresAtMs }: Value): boolean {
    return expiresAtMs !== 0 && expiresAtMs <= Date.now() + this.source.toleranceMs;
  }

  private async forEachKey(store: Store, act: (key: Buffer) => Promise<void>): Promise<void> {
    let done = 0;
    for await (const page of store.keys(this.terms.pattern)) {
      // All workers share one iterator, so each key is processed once.
      const keys = page.values();
      const work = async (): Promise<void> => {
        for (const key of keys) await act(key);
      };
      await Promise.all(Array.from({ length: this.terms.concurrency }, work));
      done += page.length;
      this.onProgress(done);
    }
  }
}
