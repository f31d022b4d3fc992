/** Gives all randomised tests one seed, so that every run tests the same cases. */
import fc from 'fast-check';

const text = process.env['PROPERTY_SEED'] ?? '1';
if (!/^-?\d+$/.test(text)) throw new RangeError(`PROPERTY_SEED must be an integer, not '${text}'`);

/** The seed is constant, unless the variable PROPERTY_SEED sets another, as the release suite does. */
export const testSeed: number = Number(text);

fc.configureGlobal({ seed: testSeed });
