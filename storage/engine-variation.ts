/**
 * Makes the choices that the engine's contract leaves open, at random from a seed. RocksDB makes the
 * unusual ones only with large data, many tombstones or a slow disk. The memory engine makes them all
 * the time in tests, so that a caller which assumes more than `engine.ts` promises fails there.
 *
 * For example, a page of ten pairs of 100 KiB has between three and ten of them.
 */
import { Random } from '../raft/index.js';
import { noBytes } from './buffers.js';
import { fullPageBytesMin, type Pair, type SnapshotPageOptions } from './engine.js';

export class EngineVariation {
  /** A page may end early once it is larger than this. */
  readonly fullPageBytesMin: number;
  /** A lookup may stop once its values have this size, even if its caller allows more. */
  private readonly lookupBytesMin: number;
  private readonly random: Random;

  /** With `shortReadBytes`, pages and lookups end early from that size on, so that small data suffices. */
  constructor(seed: number, shortReadBytes?: number) {
    this.random = new Random(seed);
    this.fullPageBytesMin = shortReadBytes ?? fullPageBytesMin;
    this.lookupBytesMin = shortReadBytes ?? Infinity;
  }

  flipCoin(): boolean {
    return this.random.nextInt(2) === 0;
  }

  /** Decides whether a page that has reached `bytes` ends here. */
  endsPage(bytes: number): boolean {
    return bytes > this.fullPageBytesMin && this.flipCoin();
  }

  /** Shortens a snapshot's page, and omits keys and values where `options` allow that. */
  varyPage(pairs: readonly Pair[], options: SnapshotPageOptions): readonly Pair[] {
    const omitsValues = options.mayOmitValues === true && this.flipCoin();
    const page: Pair[] = [];
    let bytes = 0;
    for (const { key, value } of pairs) {
      page.push({ key, value: omitsValues ? noBytes : value });
      bytes += key.length + (omitsValues ? 0 : value.length);
      if (this.endsPage(bytes)) break;
    }
    if (options.mayOmitKeys !== true || page.length < options.lengthMax) return page;
    return page.map(({ key, value }) => ({ key: this.flipCoin() ? noBytes : key, value }));
  }

  /** Chooses the key with which a lookup begins, and the size of values at which it stops. */
  planLookup(keyCount: number, bytesMax: number): { first: number; bytesMax: number } {
    return {
      first: this.random.nextInt(Math.max(1, keyCount)),
      bytesMax: this.flipCoin() ? bytesMax : Math.min(bytesMax, this.lookupBytesMin),
    };
  }

  /** Sometimes copies a task's input or result, as passing it to a worker thread would. */
  passBetweenThreads<T>(value: T): T {
    return this.flipCoin() ? structuredClone(value) : value;
  }
}
