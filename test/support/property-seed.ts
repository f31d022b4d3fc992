/** Gives all randomised tests one seed, so that every run tests the same cases. */
import { setEnvironmentData } from 'node:worker_threads';
import fc from 'fast-check';

const text = process.env['PROPERTY_SEED'] ?? '1';
if (!/^-?\d+$/.test(text)) throw new RangeError(`PROPERTY_SEED must be an integer, not '${text}'`);

/** The seed is constant, unless the variable PROPERTY_SEED sets another, as the release suite does. */
export const testSeed: number = Number(text);

fc.configureGlobal({ seed: testSeed });

// The hash of keys decides which deletes the engine samples, and which records share a bucket of its
// cache. storage/key-hash.ts takes its seed from here if it is loaded later, and otherwise draws one.
setEnvironmentData('quorate key hash seed', testSeed);
