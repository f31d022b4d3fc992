/** Mutants of the views from which ranges are read, of the key index, and of the slot bitmaps of prefixes. */
import { tests, type Mutant } from './mutant.js';

const viewTests = tests('shard/reads/views/shard-view');
const indexTests = tests('shard/indexing/key-index');
const historyTests = tests('shard/indexing/random-histories');
const rangeTests = tests('router/views/range-views');
const guardTests = tests('router/views/page-guard');
const pagingTests = tests('router/views/paging');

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
    name: 'page-trusts-adjacent-epoch',
    breaks: 'A page returns a key and skips an older one (D550)',
    file: 'src/router/views/insert-order.ts',
    find: 'epoch + 1 < this.skippedEpoch',
    replace: 'epoch < this.skippedEpoch',
    checks: [guardTests],
  },
  {
    name: 'page-forgets-omitted-key',
    breaks: 'A page returns a key after omitting an older one (D550)',
    file: 'src/router/views/insert-order.ts',
    find: 'this.skippedEpoch = Math.min(this.skippedEpoch, epoch);',
    replace: '',
    checks: [guardTests],
  },
  {
    name: 'page-omits-old-key',
    breaks: 'A range omits a key that existed before the call (D551)',
    file: 'src/router/views/insert-order.ts',
    find: "if (epoch === 0) return 'reopen';",
    replace: '',
    checks: [guardTests],
  },
  {
    name: 'page-ignores-gap',
    breaks: 'A page skips a key whose event was lost (D552)',
    file: 'src/router/views/insert-order.ts',
    find: 'inserts?.hasGap === false',
    replace: 'inserts !== undefined',
    checks: [pagingTests],
  },
  {
    name: 'page-passes-horizon',
    breaks: 'A range that cannot check its views skips jobs (D553)',
    file: 'src/router/views/page-guard.ts',
    find: '{ ...range, ...bound }',
    replace: '{ ...bound, ...range }',
    checks: [guardTests],
  },
  {
    name: 'page-ignores-locks',
    breaks: 'A range within one shard skips a committed transaction (D554)',
    file: 'src/shard/reads/views/shard-view.ts',
    find: 'hasLocks: machine.locks.size > 0',
    replace: 'hasLocks: false',
    checks: [pagingTests],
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
  {
    name: 'tagged-deletion-in-steps',
    breaks: 'A reader sees half of a deletion within one hash tag (D555)',
    file: 'src/api/services/range-deletion.ts',
    find: 'this.isInOneSlot && this.finishedSteps === 0',
    replace: 'false',
    checks: [tests('api/range-calls')],
  },
  {
    name: 'deletion-step-without-session',
    breaks: 'The retry of a step deletes a newer key (D556)',
    file: 'src/api/services/range-deletion.ts',
    find: '{ clientId, sequence: 1, firstUnacknowledged: 0, notAfterMs }',
    replace: 'undefined',
    checks: [tests('api/range-calls')],
  },
  {
    name: 'deletion-takes-lock-keys',
    breaks: 'A deletion passes on a lock that is held (D557)',
    file: 'src/slots/lock-tickets.ts',
    find: 'if (!lease) return',
    replace: 'return',
    checks: [tests('api/range-calls')],
  },
  {
    name: 'index-misses-packed-keys',
    breaks: 'A range misses the keys that a migration has brought (D374)',
    file: 'src/shard/apply/commands/packed-import.ts',
    find: 'kind === KeyKind.value && indexPrefix !== undefined',
    replace: 'false',
    checks: [indexTests, historyTests],
  },
  {
    name: 'flush-clears-whole-index',
    breaks: 'A range misses the keys that a flush has spared (D374)',
    file: 'src/shard/apply/commands/apply-flush.ts',
    find: "state.keys === 0 ? keyIndex.phase : 'building'",
    replace: 'keyIndex.phase',
    checks: [indexTests],
  },
  {
    name: 'sweep-deletes-live-entry',
    breaks: 'A range misses a key that was written during a sweep (D375)',
    file: 'src/shard/indexing/index-job.ts',
    find: 'if (state.keys === 0 || state.instance !== instance) ',
    replace: '',
    checks: [indexTests],
  },
  {
    name: 'index-survives-snapshot',
    breaks: 'A range misses the keys of an installed snapshot (D376)',
    file: 'src/shard/apply/shard-machine.ts',
    find: "this.keyIndex.restart(batch, 'absent');",
    replace: '',
    checks: [indexTests],
  },
  {
    name: 'build-survives-snapshot',
    breaks: 'A build of the old data completes the index of a snapshot (D376)',
    file: 'src/shard/indexing/index-job.ts',
    find: ' || this.machine.keyIndex.generation !== this.generation',
    replace: '',
    checks: [indexTests],
  },
];
