/**
 * Cooperative scheduling for the loops of a job. A loop counts its work, and yields to the event loop
 * once enough has accumulated. The yield rejects if the job's caller has gone, which ends the job.
 *
 *   for (const key of keys) {
 *     if (work.charge()) await work.pause();
 *     ...
 *   }
 *
 * Work is counted instead of timed, so a simulated run yields at the same points as a real one. One
 * unit stands for up to about 10 µs, which is the cost of reading or changing one small element.
 */
import type { Awaitable } from '../../runtime/awaitable.js';
import { defaultValueThresholds, type ValueThresholds } from './thresholds.js';

export const unitsPerTurn = 1000;
/** Copying, comparing or hashing this many bytes counts as one unit. */
export const bytesPerUnit = 2048;
/** The cost of a step that only compares or wraps an element. */
export const cheapStepUnits = 1 / 8;
/** The cost of one step of a tight loop, such as moving an item within an array. */
export const tightLoopUnits = 1 / 512;
/** The length of the runs that `sort` sorts without yielding. */
const runLength = 512;
const sliceLength = 65_536;

export class WorkMeter {
  /** The job's thresholds. They are kept here because every value that a job holds has its meter. */
  readonly thresholds: ValueThresholds;
  private unitsSinceYield = 0;
  private readonly yieldToLoop: () => Promise<void>;

  constructor(yieldToLoop: () => Promise<void>, thresholds = defaultValueThresholds) {
    this.thresholds = thresholds;
    this.yieldToLoop = yieldToLoop;
  }

  /** Counts work, and returns whether it is time to `pause`. */
  charge(units = 1): boolean {
    this.unitsSinceYield += units;
    return this.unitsSinceYield >= unitsPerTurn;
  }

  /** The work that has been counted since the last `pause`. */
  get pendingUnits(): number {
    return this.unitsSinceYield;
  }

  /** Yields to the event loop. Rejects if the job must stop. */
  pause(): Promise<void> {
    this.unitsSinceYield = 0;
    return this.yieldToLoop();
  }

  /** Counts work, and returns a promise only if it yields. */
  yieldIfDue(units = 0): Promise<void> | undefined {
    return this.charge(units) ? this.pause() : undefined;
  }

  /** Visits each item at a cost of `units`. Returns a promise only if it yields. */
  forEach<T>(
    items: Iterable<T>,
    visit: (item: T, index: number) => void,
    units = 1,
  ): Promise<void> | undefined {
    const iterator = items[Symbol.iterator]();
    let index = 0;
    const resume = (): Promise<void> | undefined => {
      for (let next = iterator.next(); next.done !== true; next = iterator.next()) {
        visit(next.value, index++);
        if (this.charge(units)) return this.pause().then(resume);
      }
      return undefined;
    };
    return resume();
  }

  map<T, U>(items: Iterable<T>, convert: (item: T, index: number) => U, units = 1): Awaitable<U[]> {
    const results: U[] = [];
    const visiting = this.forEach(items, (item, n) => results.push(convert(item, n)), units);
    return visiting?.then(() => results) ?? results;
  }

  filter<T>(items: Iterable<T>, test: (item: T) => boolean, units = 1): Awaitable<T[]> {
    const results: T[] = [];
    const visiting = this.forEach(items, (item) => test(item) && results.push(item), units);
    return visiting?.then(() => results) ?? results;
  }

  /** Visits the range [from, to) in slices, for a tight loop over bytes or cells of a few nanoseconds each. */
  async forSlices(
    from: number,
    to: number,
    visit: (from: number, to: number) => void,
  ): Promise<void> {
    for (let start = from; start < to; start += sliceLength) {
      const end = Math.min(to, start + sliceLength);
      visit(start, end);
      if (this.charge((end - start) * tightLoopUnits)) await this.pause();
    }
  }

  /** Works like `Buffer.concat`. Copying into new memory takes over a millisecond per megabyte. */
  async concat(parts: readonly Uint8Array[]): Promise<Buffer> {
    const joined = Buffer.allocUnsafe(parts.reduce((sum, { length }) => sum + length, 0));
    let offset = 0;
    for (const part of parts)
      for (let start = 0; start < part.length; start += sliceLength) {
        const slice = part.length > sliceLength ? part.subarray(start, start + sliceLength) : part;
        joined.set(slice, offset);
        offset += slice.length;
        if (this.charge(cheapStepUnits + slice.length / bytesPerUnit)) await this.pause();
      }
    return joined;
  }

  /** Returns a sorted copy, using a stable merge sort. */
  async sort<T extends object>(
    items: readonly T[],
    compare: (left: T, right: T) => number,
  ): Promise<T[]> {
    if (items.length <= runLength) {
      if (this.charge(items.length)) await this.pause();
      return items.toSorted(compare);
    }
    const middle = items.length >>> 1;
    const left = await this.sort(items.slice(0, middle), compare);
    const right = await this.sort(items.slice(middle), compare);
    const merged: T[] = [];
    for (let leftAt = 0, rightAt = 0; ;) {
      const one = left[leftAt];
      const other = right[rightAt];
      if (one === undefined || other === undefined)
        return merged.concat(left.slice(leftAt), right.slice(rightAt));
      const isLeftFirst = compare(one, other) <= 0;
      merged.push(isLeftFirst ? one : other);
      if (isLeftFirst) leftAt++;
      else rightAt++;
      if (this.charge(cheapStepUnits)) await this.pause();
    }
  }
}

class NonYieldingMeter extends WorkMeter {
  override charge(): boolean {
    return false;
  }
}

/** The meter of values that no job owns. It never yields. */
export const nonYieldingMeter: WorkMeter = new NonYieldingMeter(() => Promise.resolve());
