import type { SlotStepArgs } from '../../../src/shard/migration/migration-step.js';

/** The arguments of a migration step, with every number 0. */
export const emptyStepArgs: Omit<SlotStepArgs, 'slot'> = {
  epoch: 0,
  change: 0,
  keys: 0,
  checksum: 0,
  logTimeMs: 0,
};
