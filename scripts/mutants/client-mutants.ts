/** Mutants that change what the reply to a write tells the client. */
import { tests, type Mutant } from './mutant.js';

export const clientMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'rejected-write-called-applied',
    breaks:
      'A retried compare-and-set that failed against a large value is reported as applied (D62)',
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
    breaks: 'A write-only user who asks for the log time also learns the revision of a key (D63)',
    file: 'src/api/kv-service.ts',
    find: 'mayRead ? values[0] : undefined',
    replace: 'values[0]',
    checks: [tests('processes/security/write-only', 'D63')],
  },
];
