/**
 * Mutants of the code for large Redis collections, which store each element as a separate record.
 */
import { tests, type Mutant } from './mutant.js';

const largeCollectionTests = tests('shard/values/expanded');
const pinnedCollectionTests = tests('shard/migration/pinned-collections');
const listValueTests = tests('shard/values/list-value');

export const collectionMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'old-score-stays-in-the-index',
    breaks: 'A member of a sorted set is still indexed under its previous score',
    file: 'src/shard/apply/working-state.ts',
    find: 'if (score !== undefined) this.batch.delete(score);',
    replace: 'void score;',
    checks: [largeCollectionTests],
  },
  {
    name: 'elements-not-copied',
    breaks: 'The copy of a slot lacks the elements of large collections (R70)',
    file: 'src/shard/slot-export.ts',
    find: '  [KeyKind.element, KeyKind.element],\n',
    replace: '',
    checks: [largeCollectionTests],
  },
  {
    name: 'elements-taken-for-litter',
    breaks:
      'A restart after a migration drops the cleanup records of deleted collections, leaking their elements',
    file: 'src/shard/migration/orphaned-ranges.ts',
    find: 'kindRange(prefix, slotInstance, KeyKind.garbage).end',
    replace: 'kindRange(prefix, slotInstance, KeyKind.score).end',
    checks: [largeCollectionTests],
  },
  {
    name: 'garbage-never-swept',
    breaks: 'The elements of a deleted collection are never removed',
    file: 'src/shard/apply/stored-values.ts',
    find: 'this.state.scheduleExpiry(slot, buildGarbageExpiry(collectionId, garbage));',
    replace: 'void buildGarbageExpiry;',
    checks: [largeCollectionTests],
  },
  {
    name: 'renamed-collection-is-garbage',
    breaks: 'The elements of a collection are deleted when it is renamed',
    file: 'src/shard/apply/stored-values.ts',
    find: 'this.markElementsAsGarbage(slot, key, old, liveCollections);',
    replace: 'this.markElementsAsGarbage(slot, key, old);',
    checks: [largeCollectionTests],
  },
  {
    name: 'swept-again-takes-a-change',
    breaks: 'A repeated cleanup uses up a change number, and the gap stalls a migration (D20)',
    file: 'src/shard/apply/command-applier.ts',
    find: 'if (this.state.get(slot, kind, key) === undefined) return;',
    replace: '',
    checks: [largeCollectionTests],
  },
  {
    name: 'elements-stay-behind-a-pin',
    breaks: 'The elements of a collection stay in the hash slot when its key is pinned',
    file: 'src/shard/pin-records.ts',
    find: 'yield { ...each, record, owner: key };',
    replace: 'void [each, record];',
    checks: [pinnedCollectionTests],
  },
  {
    name: 'expired-on-the-way-to-a-pin',
    breaks: 'Elements are lost if their collection expires while it moves to a pinned slot',
    file: 'src/shard/apply/command-applier.ts',
    find: '(isKey && this.isInPinTransfer(slot, due.key))',
    replace: '(isKey && this.isInPinTransfer(slot, due.key) && slot < 0)',
    checks: [pinnedCollectionTests],
  },
  {
    name: 'popped-element-stays-in-the-store',
    breaks: 'Elements popped from the tail of a large list stay in storage',
    file: 'src/shard/values/list-value.ts',
    find: 'for (let sequence = end; sequence < storedRange.to; sequence++) yield toRemoval(sequence);',
    replace: 'void end;',
    checks: [listValueTests],
  },
  {
    name: 'moved-element-has-its-old-value',
    breaks: 'An element that LSET has changed gets its old value back when LINSERT moves it',
    file: 'src/shard/values/list-value.ts',
    find: 'this.overwrittenElements.get(next + at) ?? content',
    replace: 'content',
    checks: [listValueTests],
  },
  {
    name: 'stream-below-its-level',
    breaks: 'A stream is logged while older releases may still run (D130)',
    file: 'src/shard/executor/write-set.ts',
    find: 'const streamLevel = 5;',
    replace: 'const streamLevel = 4;',
    checks: [tests('resp/commands/stream-storage')],
  },
  {
    name: 'trimmed-entries-return',
    breaks: 'Trimmed entries reappear after XSETID has lowered the last id (D131)',
    file: 'src/shard/values/stream/stream-value.ts',
    find: 'generation: number, lastNumber',
    replace: 'lastNumber',
    checks: [tests('resp/commands/stream-storage')],
  },
  {
    name: 'deleted-consumer-keeps-entries',
    breaks: 'The pending entries of a deleted consumer stay visible (D131)',
    file: 'src/shard/values/stream/consumer-group.ts',
    find: 'if (head.garbage.length === 0) return pending;',
    replace: 'if (head.garbage.length >= 0) return pending;',
    checks: [tests('resp/commands/stream-storage')],
  },
  {
    name: 'dollar-resolved-on-each-resend',
    breaks: 'A blocked XREAD skips the entries added before its resend (D132)',
    file: 'src/resp/execution/blocking.ts',
    find: 'resolved ??=',
    replace: 'resolved =',
    checks: [tests('resp/execution/blocking-streams')],
  },
];
