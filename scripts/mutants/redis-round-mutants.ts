/** Mutants of Redis jobs whose keys lie in several slots. */
import { tests, type Mutant } from './mutant.js';

export const redisRoundMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'round-expires-by-coordinator',
    breaks: "A key of another shard expires by the coordinator's clock",
    file: 'src/shard/transactions/redis/round-source.ts',
    find: 'stored !== undefined && isExpired(stored, slot.time.logMs)',
    replace: 'stored !== undefined && isExpired(stored, this.reader.time.logMs)',
    checks: [tests('shard/executor/redis-rounds', 'D176')],
  },
  {
    name: 'listing-omits-own-writes',
    breaks: "KEYS in a script of database 0 ignores the script's writes",
    file: 'src/shard/transactions/redis/round-keyspace.ts',
    find: 'keys: this.mergeOwnKeys(keys, isInPage)',
    replace: 'keys: this.mergeOwnKeys(keys, (name, key) => isInPage(name, key) && false)',
    checks: [tests('resp/execution/many-keys', 'D185')],
  },
  {
    name: 'prediction-fails-job',
    breaks: 'Large values that a script never reads make it fail',
    file: 'src/shard/transactions/coordinator/coordinator-reader.ts',
    find: "purpose === 'prefetch' ? reply.catch(ignoreTooLarge) : reply",
    replace: "purpose === 'heads' ? reply.catch(ignoreTooLarge) : reply",
    checks: [tests('resp/execution/many-keys', 'D186')],
  },
  {
    name: 'failed-job-restarts-in-round',
    breaks: 'A job whose outcome is unknown runs again in a round',
    file: 'src/resp/execution/restart.ts',
    find: ' && needsRound(request.job, error)',
    replace: '',
    checks: [tests('resp/execution/job-router', 'D177')],
  },
  {
    name: 'heavy-job-leaves-slot',
    breaks: 'A heavy script of the cluster port reaches other slots',
    file: 'src/resp/execution/job-router.ts',
    find: 'this.slotOf(key) === this.slotOf(first)',
    replace: 'this.slotOf(key) >= 0 * this.slotOf(first)',
    checks: [tests('resp/execution/heavy-jobs', 'D285')],
  },
  {
    name: 'inquiry-chooses-first-key',
    breaks: 'An inquiry after an upgrade looks for the receipt in another slot',
    file: 'src/resp/execution/send-job.ts',
    find: 'sendsHashes, firstKey })',
    replace:
      "sendsHashes, firstKey: context.features.level === 6 ? ('choose' as const) : firstKey })",
    checks: [tests('resp/execution/heavy-jobs', 'D286')],
  },
  {
    name: 'blind-write-hides-read',
    breaks: 'A blind write removes the read of an earlier job from the read set',
    file: 'src/shard/transactions/redis/redis-round-executor.ts',
    find: 'areWritesBlind &&=',
    replace: 'areWritesBlind =',
    checks: [tests('shard/executor/redis-rounds', 'D287')],
  },
  {
    name: 'one-script-thread',
    breaks: 'A slow script holds up all scripts that need a worker thread',
    file: 'src/resp/scripts/lua-workers.ts',
    find: 'workerThreadsMax = 4',
    replace: 'workerThreadsMax = 1',
    checks: [tests('resp/scripts/lua-isolation', 'D288')],
  },
];
