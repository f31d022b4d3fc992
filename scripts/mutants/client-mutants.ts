/** Bugs in what a client is told about its writes. */
import { tests, type Mutant } from './mutant.js';

export const clientMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'rejected-write-called-applied',
    breaks:
      'The retry of a compare-and-set that lost against a large value is called applied (D62)',
    file: 'src/shard/apply/sessions.ts',
    find: 'succeeded: applied, hasWritten: applied',
    replace: 'succeeded: true, hasWritten: true',
    checks: [tests('shard/sessions', 'D62')],
  },
  {
    name: 'else-branch-called-not-applied',
    breaks:
      'The retry of a transaction whose else branch wrote is told that nothing was written (D62)',
    file: 'src/shard/apply/sessions.ts',
    find: 'hasWritten: succeeded || revision > 0',
    replace: 'hasWritten: succeeded',
    checks: [tests('shard/sessions', 'D62')],
  },
  {
    name: 'writer-sees-the-key',
    breaks: 'A user who may only write learns the revision of a key with the log time (D63)',
    file: 'src/api/kv-service.ts',
    find: 'mayRead ? values[0] : undefined',
    replace: 'values[0]',
    checks: [tests('processes/security/write-only', 'D63')],
  },
];
