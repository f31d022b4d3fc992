/** Mutants whose effects appear only with large amounts of data or a slow disk. */
import { tests, type Mutant } from './mutant.js';

export const largeShardMutants: readonly Mutant[] = [
  {
    name: 'log-compacted-under-a-snapshot',
    section: 'storage',
    breaks: 'A leader compacts entries that follow a snapshot it is still sending (R47)',
    file: 'src/group/applier.ts',
    find: 'const indexLimit = catchUps.compactionLimit;',
    replace: 'const indexLimit = Math.max(Infinity, catchUps.compactionLimit);',
    checks: [tests('group/catch-up')],
  },
  {
    name: 'log-released-with-the-snapshot',
    section: 'storage',
    breaks: 'A leader keeps its log only until the snapshot has arrived (R47)',
    file: 'src/group/catch-ups.ts',
    find: "if (phase.kind !== 'givenUp') limit",
    replace: "if (phase.kind === 'snapshot') limit",
    checks: [tests('group/catch-up')],
  },
  {
    name: 'snapshot-without-a-pause',
    section: 'storage',
    breaks: 'A snapshot blocks the event loop until it is complete (R48)',
    file: 'src/group/snapshots.ts',
    find: 'await pause();',
    replace: 'void pause;',
    checks: [tests('group/catch-up')],
  },
  {
    name: 'scan-without-a-pause',
    section: 'service',
    breaks: 'A scan blocks the event loop for a whole page (R48)',
    file: 'src/shard/shard-scans.ts',
    find: 'await this.pause();',
    replace: 'void this.pause;',
    checks: [tests('shard/time-slices')],
  },
  {
    name: 'proposals-ignore-compaction',
    section: 'storage',
    breaks: 'A leader proposes at full speed until RocksDB stalls (R49)',
    file: 'src/group/write-throttle.ts',
    find: 'proposal: 0.7',
    replace: 'proposal: 7',
    checks: [tests('group/write-throttle')],
  },
  {
    name: 'cache-keeps-an-overwritten-record',
    section: 'storage',
    breaks: 'The record cache trusts a record that the last append has overwritten',
    file: 'storage/record-cache.ts',
    find: 'this.nextPosition - this.ringBuffer.length',
    replace: 'position - this.ringBuffer.length',
    checks: [tests('storage/engine/record-cache-ring')],
  },
];
