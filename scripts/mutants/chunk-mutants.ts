/** Mutants of the packed chunks, in which migrations and restores copy records. */
import { tests, type Mutant } from './mutant.js';

const packedChunkTests = tests('shard/migration/packed-chunks');

export const chunkMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'packed-chunk-after-a-change',
    breaks: 'A delayed packed chunk overwrites a newer change at the target (D84)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'found === undefined || hasImportedChanges(found.migration)',
    replace: 'found === undefined',
    checks: [packedChunkTests],
  },
  {
    name: 'packed-records-stay-absent',
    breaks: 'A change misses the record that a packed chunk wrote in the same batch (D85)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'overlay.evictAllClean();',
    replace: '',
    checks: [packedChunkTests],
  },
];
