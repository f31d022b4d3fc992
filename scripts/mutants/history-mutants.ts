/** Mutants of the watch history on disk. */
import { tests, type Mutant } from './mutant.js';

const testFile = 'watch/stored-history';

export const historyMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'history-skips-missing-record',
    breaks: 'A read of the stored history passes a missing record without a gap (H1)',
    file: 'src/shard/watch/stored/history-tasks.ts',
    find: 'record.previousIndex > through',
    replace: 'record.previousIndex > until',
    checks: [tests(testFile, 'H1')],
  },
  {
    name: 'history-continues-after-snapshot',
    breaks: 'The stored history continues across the entries that a snapshot skipped (H2)',
    file: 'src/shard/watch/stored/stored-history.ts',
    find: 'state?.appliedIndex === appliedIndex',
    replace: 'state !== undefined',
    checks: [tests(testFile, 'H2')],
  },
  {
    name: 'history-page-serves-other-rules',
    breaks: 'A page of one retention rule advances watches of other keys (H3)',
    file: 'src/watch/catch-up-reads.ts',
    find: 'startsWith(watch.key, retainedPrefix)',
    replace: 'startsWith(watch.key, watch.key)',
    checks: [tests(testFile, 'H3')],
  },
  {
    name: 'history-ignores-absent-replica',
    breaks: 'A watch is reset while the replica with its events is restarting (D390)',
    file: 'src/watch/replica-reader.ts',
    find: 'isProvisional: gap.watchFloors !== undefined',
    replace: 'isProvisional: false',
    checks: [tests(testFile, 'D390')],
  },
];
