/**
 * A seeded pseudorandom generator. Each part of a run draws from its own named stream, so that runs
 * are repeatable.
 */
import { createHash } from 'node:crypto';

export class Random {
  private readonly seed: string;
  private state: number;

  constructor(seed: string) {
    this.seed = seed;
    this.state = createHash('sha256').update(seed).digest().readUInt32LE(0);
  }

  /**
   * Derives a named child generator, whose output does not depend on how many numbers this
   * generator has produced.
   */
  split(name: string): Random {
    return new Random(`${this.seed}/${name}`);
  }

  /** Returns a number in [0, 1), using the mulberry32 algorithm. */
  next(): number {
    this.state = (this.state + 0x6d2b79f5) >>> 0;
    let mixed = this.state;
    mixed = Math.imul(mixed ^ (mixed >>> 15), mixed | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  }

  /** Returns an integer from `min` to `max`, inclusive. */
  integer(min: number, max: number): number {
    return min + Math.floor(this.next() * (max - min + 1));
  }

  /** Returns true with the given probability, from 0 to 1. */
  chance(probability: number): boolean {
    return this.next() < probability;
  }

  pick<T>(choices: readonly T[]): T {
    const chosen = choices[this.integer(0, choices.length - 1)];
    if (chosen === undefined) throw new RangeError('nothing to choose from');
    return chosen;
  }

  shuffled<T>(all: readonly T[]): T[] {
    const keyed = all.map((each) => ({ each, at: this.next() }));
    return keyed.sort((a, b) => a.at - b.at).map(({ each }) => each);
  }
}
