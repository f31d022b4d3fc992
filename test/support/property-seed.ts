/**
 * Gives all property tests the seed in the variable PROPERTY_SEED, so that a run can be repeated.
 * Without the variable, each property chooses a new seed.
 */
import fc from 'fast-check';

const text = process.env['PROPERTY_SEED'];
if (text !== undefined) {
  if (!/^-?\d+$/.test(text))
    throw new RangeError(`PROPERTY_SEED must be an integer, not '${text}'`);
  fc.configureGlobal({ seed: Number(text) });
}
