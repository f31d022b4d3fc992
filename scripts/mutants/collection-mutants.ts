/**
 * Mutants of the code for large Redis collections, which store each element as a separate record.
 */
import { tests, type Mutant } from './mutant.js';

const largeCollectionTests = tests('shard/values/expanded');

export const collectionMutants: readonly Omit<Mutant, 'section'>[] = [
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
    name: 'stream-below-its-level',
    breaks: 'A stream is logged while older releases may still run (D130)',
    file: 'src/shard/executor/write-set.ts',
    find: 'needs: features.streams.level',
    replace: 'needs: features.redis.level',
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
    name: 'dollar-resolved-on-each-resend',
    breaks: 'A blocked XREAD skips the entries added before its resend (D132)',
    file: 'src/resp/execution/blocking.ts',
    find: 'resolved ??=',
    replace: 'resolved =',
    checks: [tests('resp/execution/blocking-streams')],
  },
];
