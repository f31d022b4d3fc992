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
    find: 'isProvisional: true',
    replace: 'isProvisional: false',
    checks: [tests(testFile, 'D390')],
  },
  {
    name: 'history-reads-all-shards-at-once',
    breaks: 'A watcher holds a page from disk for each shard (D415)',
    file: 'src/watch/disk-pages.ts',
    find: 'permitsMax = 4',
    replace: 'permitsMax = 4000',
    checks: [tests(testFile, 'D415')],
  },
  {
    name: 'history-survives-forced-recovery',
    breaks: 'The stored history hides a forced recovery (D416)',
    file: 'src/shard/watch/stored/stored-history.ts',
    find: 'state.generation === generation',
    replace: 'state.generation <= generation',
    checks: [tests(testFile, 'D416')],
  },
  {
    name: 'history-drops-all-rules',
    breaks: 'One low sample of free space deletes the history of all rules (D417)',
    file: 'src/shard/watch/stored/history-retention.ts',
    find: 'suspendLargestRules(1)',
    replace: 'suspendLargestRules(16)',
    checks: [tests(testFile, 'D417')],
  },
];
