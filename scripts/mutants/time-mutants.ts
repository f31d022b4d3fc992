/**
 * Mutants of log time (a shard's clock, recorded in its Raft log), key expiry, and the removal of
 * expired keys.
 */
import { tests, type Mutant } from './mutant.js';

const logTimeTests = tests('shard/base/log-time');
const executorTimeTests = tests('shard/executor/planned-time');

export const timeMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'clocks-only-at-elections',
    breaks:
      'A leader does not follow corrected clocks, so the next election ends locks early (D70)',
    file: 'src/shard/base/log-time.ts',
    find: 'this.checkClocks(readClocks());',
    replace: '',
    checks: [logTimeTests],
  },
  {
    name: 'expiry-not-converted',
    breaks: 'A wall-clock expiry is stored without conversion to log time (D71)',
    file: 'src/shard/executor/write-set.ts',
    find: 'scale.toLogExpiry(change.entry.expiresAtMs)',
    replace: 'change.entry.expiresAtMs',
    checks: [executorTimeTests],
  },
  {
    name: 'follower-tells-the-time',
    breaks: 'A follower answers TTL with the time of the last write (D72)',
    file: 'src/shard/executor/read-only-executor.ts',
    find: 'if (leaderTime === undefined && keyspace.hasUsedTime) throw needsLeaderError();',
    replace: '',
    checks: [executorTimeTests],
  },
  {
    name: 'slot-brings-a-later-time',
    breaks: 'A slot from a shard whose log time is ahead expires the keys of its target (D73)',
    file: 'src/router/admin/migration-steps.ts',
    find: 'gapMs > 0 ? shard.hasExpiring : hasExpiring',
    replace: 'hasExpiring',
    checks: [tests('api/migration-steps')],
  },
];
