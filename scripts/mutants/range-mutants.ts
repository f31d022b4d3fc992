/** Mutants of the views from which ranges are read, and of the slot bitmaps of prefixes. */
import { tests, type Mutant } from './mutant.js';

const viewTests = tests('shard/views/shard-view');
const rangeTests = tests('router/views/range-views');

export const rangeMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'range-slot-owned-twice',
    breaks: 'A range returns the keys of a migrating slot twice (D155)',
    file: 'src/shard/views/view-position.ts',
    find: 'return isCovered && countSlots(owned) === count;',
    replace: 'return isCovered;',
    checks: [rangeTests],
  },
  {
    name: 'range-forgets-pins',
    breaks: 'A range omits a pin that is on another shard (D155)',
    file: 'src/shard/views/view-position.ts',
    find: 'pins: listedPins.filter(overlaps)',
    replace: 'pins: ownedPins.filter(overlaps)',
    checks: [rangeTests],
  },
  {
    name: 'view-without-read-index',
    breaks: 'A view misses acknowledged writes (D156)',
    file: 'src/shard/views/shard-view.ts',
    find: "{ kind: 'linearizable' }",
    replace: "{ kind: 'stale', maxStalenessMs: 5000 }",
    checks: [viewTests],
  },
  {
    name: 'view-inside-a-batch',
    breaks: 'A view is opened during an apply batch (D156)',
    file: 'src/shard/views/shard-view.ts',
    find: 'return group.runBetweenBatches(',
    replace: 'return (<T>(work: () => T): T => work())(',
    checks: [viewTests],
  },
  {
    name: 'bitmap-misses-inserts',
    breaks: 'A repeated range misses a new key (D157)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'this.prefixBitmaps.onInserted(this.unwrittenState.insertedKeys);',
    replace: '',
    checks: [viewTests],
  },
  {
    name: 'bitmap-cleared-by-old-view',
    breaks: 'An old view clears the bit of a later insert (D157)',
    file: 'src/shard/apply/prefix-bitmaps.ts',
    find: 'if (isUnchanged && ',
    replace: 'if (',
    checks: [viewTests],
  },
  {
    name: 'view-trusts-newer-bitmap',
    breaks: 'A view omits a key that was deleted after its index (D156)',
    file: 'src/shard/views/shard-view.ts',
    find: ' || machine.getNewestChangeNumber(slot) !== change',
    replace: '',
    checks: [viewTests],
  },
  {
    name: 'bitmap-misses-arrivals',
    breaks: 'A repeated range misses a migrated slot (D157)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'this.prefixBitmaps.onSlotReplaced(slot);',
    replace: '',
    checks: [viewTests],
  },
];
