/** Mutants of hash field expiry. */
import { tests, type Mutant } from './mutant.js';

export const fieldExpiryMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'field-expiry-unlogged',
    breaks: 'A read hides a due field without logging its expiry',
    file: 'src/shard/executor/read-only-executor.ts',
    find: 'keyspace.isReadOnly = true;',
    replace: 'keyspace.isReadOnly = false;',
    checks: [tests('resp/field-expiry/expiry', 'D440')],
  },
  {
    name: 'field-expiry-below-watermark',
    breaks: 'A field that was written with a slower clock is hidden, but HLEN counts it',
    file: 'src/shard/values/hash-value.ts',
    find: 'Math.max(logMs, this.summary.watermarkMs + 1)',
    replace: 'logMs',
    checks: [tests('resp/field-expiry/expiry', 'D441')],
  },
  {
    name: 'field-expiry-never-purged',
    breaks: 'The records of expired fields stay on disk',
    file: 'src/shard/apply/state/expiry-index.ts',
    find: 'if (summary === undefined)',
    replace: 'if (summary === undefined || summary.expiringCount === 0)',
    checks: [tests('resp/field-expiry/expiry', 'D442')],
  },
];
