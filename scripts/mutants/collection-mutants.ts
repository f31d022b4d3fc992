/**
 * Mutants of the code for large Redis collections, which store each element as a separate record.
 */
import { tests, type Mutant } from './mutant.js';

const largeCollectionTests = tests('shard/values/expanded');
const formSimulation = tests('sim/node/stored-forms');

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
    name: 'short-reverse-page-ends-stream',
    breaks:
      'A reverse scan of a stream ends at a page that the engine has cut short, so XTRIM removes too much',
    file: 'src/shard/values/stream/stream-records.ts',
    find: '? { from: edge ?? from, to }',
    replace: '? { from: page.length < lengthMax ? from : (edge ?? from), to }',
    checks: [formSimulation],
  },
  {
    name: 'string-chunk-not-migrated',
    breaks:
      'A migration leaves out the chunks of strings, so that no slot with such a string can move',
    file: 'src/shard/export/packed-export.ts',
    find: 'const record = toMigrationRecord(pair);',
    replace:
      'const record = toMigrationRecord(pair); if (record.kind === 4 && pair.value[1] === 8) continue;',
    checks: [formSimulation],
  },
  {
    name: 'rank-of-newer-state',
    breaks: 'A job gets a rank that includes later writes (D420)',
    file: 'src/shard/values/ranks/landmark-table.ts',
    find: 'rank - later.measureShift(id)',
    replace: 'rank',
    checks: [tests('shard/values/rank-cache', 'D420')],
  },
  {
    name: 'rank-of-unpublished-batch',
    breaks: 'The rank cache undoes a write that the snapshot has (D420)',
    file: 'src/shard/values/ranks/rank-cache.ts',
    find: 'Math.max(publishedChange, set.revision)',
    replace: 'publishedChange',
    checks: [tests('shard/values/rank-cache', 'D420')],
  },
  {
    name: 'ranks-survive-migration',
    breaks: 'The rank cache keeps its counts when their slot migrates (D421)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'onSlotReplaced(slot);\n      this.ranks.dropSlot(slot);',
    replace: 'onSlotReplaced(slot);',
    checks: [tests('shard/values/rank-cache', 'D421')],
  },
  {
    name: 'ranks-from-locked-key',
    breaks: 'A half-written sorted set leaves wrong counts in the rank cache (D422)',
    file: 'src/shard/executor/key-snapshot.ts',
    find: 'openLandmarks = isLocked',
    replace: 'openLandmarks = isLocked && slot < 0',
    checks: [tests('shard/values/rank-cache', 'D422')],
  },
  {
    name: 'query-before-its-change',
    breaks: 'A lagging replica answers a query from older records (D424)',
    file: 'src/shard/transactions/participant/participant-reader.ts',
    find: '.change < each.change',
    replace: '.change < 0',
    checks: [tests('shard/values/rank-cache', 'D424')],
  },
  {
    name: 'paged-reply-uncharged',
    breaks: 'A long reply grows beyond the read limit (D423)',
    file: 'src/resp/commands/support/paged-reply.ts',
    find: 'body.byteLength - byteLength',
    replace: '0 * byteLength',
    checks: [tests('resp/commands/paged-replies', 'D423')],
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
