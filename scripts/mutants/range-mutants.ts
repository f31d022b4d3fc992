/** Mutants of the views from which ranges are read, and of the slot bitmaps of prefixes. */
import { tests, type Mutant } from './mutant.js';

const viewTests = tests('shard/reads/views/shard-view');
const rangeTests = tests('router/views/range-views');

export const rangeMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'range-slot-owned-twice',
    breaks: 'A range returns the keys of a migrating slot twice (D155)',
    file: 'src/shard/reads/views/view-position.ts',
    find: 'return isCovered && countSlots(owned) === count;',
    replace: 'return isCovered;',
    checks: [rangeTests],
  },
  {
    name: 'view-without-read-index',
    breaks: 'A view misses acknowledged writes (D156)',
    file: 'src/shard/reads/views/shard-view.ts',
    find: 'await gate.waitForReadIndex();',
    replace: '',
    checks: [viewTests],
  },
  {
    name: 'bitmap-cleared-by-old-view',
    breaks: 'An old view clears the bit of a later insert (D157)',
    file: 'src/shard/apply/state/prefix-bitmaps.ts',
    find: 'if (isUnchanged && ',
    replace: 'if (',
    checks: [viewTests],
  },
];
