/** Mutants of Redis jobs whose keys lie in several slots. */
import { tests, type Mutant } from './mutant.js';

export const redisRoundMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'round-expires-by-coordinator',
    breaks: "A key of another shard expires by the coordinator's clock",
    file: 'src/shard/executor/rounds/round-source.ts',
    find: 'stored !== undefined && isExpired(stored, slot.time.logMs)',
    replace: 'stored !== undefined && isExpired(stored, this.reader.time.logMs)',
    checks: [tests('shard/executor/redis-rounds', 'D176')],
  },
  {
    name: 'rename-leaves-elements-behind',
    breaks: 'RENAME to another slot keeps the id of a large collection, whose elements stay behind',
    file: 'src/shard/executor/rounds/round-keyspace.ts',
    find: 'return this.findSlot(one).slot === this.findSlot(other).slot;',
    replace: 'return one !== other;',
    checks: [tests('resp/execution/any-keys', 'D176')],
  },
  {
    name: 'failed-job-restarts-in-round',
    breaks: 'A job whose outcome is unknown runs again in a round',
    file: 'src/resp/execution/job-router.ts',
    find: 'error !== undefined && needsRound(job, error)',
    replace: 'error !== undefined',
    checks: [tests('resp/execution/job-router', 'D177')],
  },
  {
    name: 'round-omits-needed-values',
    breaks: 'A job that shares a round with DEL sees empty values',
    file: 'src/shard/transactions/coordinator/slot-reader.ts',
    find: 'jobs.every((job) => job.ignoresValues === true)',
    replace: 'jobs.some((job) => job.ignoresValues === true)',
    checks: [tests('resp/execution/any-keys', 'without reading their values')],
  },
  {
    name: 'round-uses-follower-time',
    breaks: "A read over several slots counts a TTL from a follower's trailing time",
    file: 'src/shard/executor/rounds/redis-round-executor.ts',
    find: 'if (slot.isTimeCurrent) continue;',
    replace: 'if (slot.change >= 0) continue;',
    checks: [tests('shard/executor/redis-rounds', 'D72')],
  },
  {
    name: 'round-ignores-receipt',
    breaks: 'A job in a round does not look for its receipt',
    file: 'src/shard/executor/rounds/redis-round-executor.ts',
    find: 'receipts.lookUpFirst(job);',
    replace: '',
    checks: [tests('resp/execution/any-keys', 'D140')],
  },
  {
    name: 'move-ignores-target-permission',
    breaks: 'MOVE and COPY write to a database that the user may not write',
    file: 'src/resp/commands/generic/transfer.ts',
    find: "job.permissions.requireKey('write', storedKey);",
    replace: '',
    checks: [tests('resp/execution/any-keys', 'D111')],
  },
];
