/** Draws the arguments of commands: few names, so that they meet, and sizes at the thresholds. */
import type { SimRandom } from '../random.js';
import type { FormThresholds } from './form-plan.js';

/** With a member or field of these sizes, a score bound or an expiry summary just fills its space. */
const [boundMemberBytes, summaryFieldBytes] = [120, 248];
const nameCount = 16;

export class Draws {
  readonly random: SimRandom;
  readonly thresholds: FormThresholds;
  private readonly longShare: number;
  private readonly names: readonly string[];
  private valueCount = 0;

  constructor(random: SimRandom, thresholds: FormThresholds) {
    this.random = random;
    this.thresholds = thresholds;
    this.longShare = random.pick([0.05, 0.2, 0.6]) ?? 0;
    // Long names differ only at their end, so that a truncated bound fits several of them.
    this.names = Array.from({ length: nameCount }, (_, n) => `n${n}`.padStart(this.size(), '.'));
  }

  name(): string {
    return this.random.pick(this.names) ?? '';
  }

  /** Returns a text that no other call returns. */
  value(bytes = this.size()): string {
    return `v${this.valueCount++}`.padEnd(bytes, `-${this.valueCount}`);
  }

  /** Returns 1 to `countMax` items. */
  several<T>(countMax: number, draw: () => T): T[] {
    return Array.from({ length: this.random.integer(1, countMax) }, draw);
  }

  /** Returns an index from either end of a collection, which may lie just outside it. */
  index(length: number): number {
    return this.random.integer(-length - 1, length);
  }

  /** Returns a size that is at most 1 away from `bytes`. */
  near(bytes: number): number {
    return bytes + this.random.integer(-1, 1);
  }

  /** Calls one of the functions. */
  oneOf<T>(...choices: readonly [() => T, ...(() => T)[]]): T {
    return (this.random.pick(choices) ?? choices[0])();
  }

  private size(): number {
    const { random, thresholds } = this;
    if (!random.chance(this.longShare)) return 0;
    // The packed encoding adds a length of one or two bytes.
    const fillingBytes = thresholds.packedBytesMax - random.integer(1, 2);
    return this.near(random.pick([boundMemberBytes, summaryFieldBytes, fillingBytes, 1100]) ?? 0);
  }
}
