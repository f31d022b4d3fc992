/** Replacements for `Math.random` and `randomBytes` that return the same values in every run. */
import { createHash } from 'node:crypto';
import { SimRandom } from '../sim/random.js';
import { testSeed } from './property-seed.js';

/** Returns a new generator of numbers in [0, 1). */
export function createSeededRandom(): () => number {
  const random = new SimRandom(testSeed);
  return () => random.unit();
}

/** Returns incompressible bytes, which depend only on the arguments. */
export function seededBytes(length: number, seed = ''): Buffer {
  return createHash('shake128', { outputLength: length }).update(`${length} ${seed}`).digest();
}
