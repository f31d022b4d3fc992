/**
 * A small seeded pseudo-random generator (mulberry32). It is the only source of randomness in the core, so
 * the behaviour of a replica is a function of its inputs and its seed.
 */
export class Random {
  private state: number;

  /** `seed` is an unsigned 32-bit integer. */
  constructor(seed: number) {
    this.state = seed >>> 0;
  }

  /** Returns a random integer from 0 to `bound - 1`. */
  nextInt(bound: number): number {
    this.state = (this.state + 0x6d2b79f5) >>> 0;
    let mixed = this.state;
    mixed = Math.imul(mixed ^ (mixed >>> 15), mixed | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) % bound;
  }
}
