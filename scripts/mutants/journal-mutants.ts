/** These mutants break the key journal, from which restore points are read. */
import { tests, type Mutant } from './mutant.js';

export const journalMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'journal-omits-add',
    breaks: 'The key journal lacks the garbage records of deleted collections (D680)',
    file: 'src/shard/apply/state/working-state.ts',
    find: 'this.recordInJournal(slot, kind, key, this.addToTotals(slot, kind, key, stored));',
    replace: 'this.addToTotals(slot, kind, key, stored);',
    checks: [
      tests('shard/export/journal-model', 'D680'),
      tests('sim/node/restore-points', 'stored forms'),
    ],
  },
  {
    name: 'journal-omits-bulk-piece',
    breaks: 'The key journal lacks the new elements of a large transaction (D680)',
    file: 'src/shard/apply/state/working-state.ts',
    find: 'this.recordInJournal(slot, KeyKind.element, key, checksum);',
    replace: 'void checksum;',
    checks: [tests('shard/transactions/stage-entries', 'D680')],
  },
  {
    name: 'journal-ignores-flush',
    breaks: 'A restore point keeps the keys that a flush has deleted (D680)',
    file: 'src/shard/apply/commands/apply-flush.ts',
    find: 'state.keyJournalBatch?.markReplaced(slot);',
    replace: '',
    checks: [tests('shard/export/journal-model', 'D680')],
  },
  {
    name: 'journal-skips-missing-record',
    breaks: 'A read of the key journal passes a missing record without a gap (D681)',
    file: 'src/shard/export/journal-scan.ts',
    find: 'record.previousIndex > through',
    replace: 'record.previousIndex > headIndex',
    checks: [tests('shard/export/key-journal', 'D681')],
  },
  {
    name: 'journal-reads-later-write',
    breaks: 'A restore point contains a write that followed its cut (D682)',
    file: 'src/shard/export/journal-scan.ts',
    find: 'latest && isUnchanged(record, latest)',
    replace: 'latest && (isUnchanged(record, latest) || latest.length > 0)',
    checks: [tests('shard/export/key-journal', 'D682')],
  },
];
