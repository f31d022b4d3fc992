/** Lists every workload by name. */
import type { Random } from '../random.js';
import { AppendWorkload } from './append.js';
import { BankWorkload } from './bank.js';
import { CounterWorkload } from './counter.js';
import { LockWorkload } from './lock.js';
import { PagingWorkload } from './paging.js';
import { QueueWorkload } from './queue.js';
import { redisCounterOperations, redisListOperations } from './redis.js';
import { StringsWorkload } from './redis-strings.js';
import { RegisterWorkload } from './register.js';
import { ScanWorkload } from './scan.js';
import { SetWorkload } from './set.js';
import { TxnWorkload } from './txn.js';
import { LargeTxnWorkload } from './txn-large.js';
import { WatchWorkload } from './watch.js';
import type { Workload } from './workload.js';

/** Creates a workload that uses `activeKeyCount` keys at the same time. */
type WorkloadFactory = (random: Random, activeKeyCount: number, oldClientPath?: string) => Workload;

export const workloads: ReadonlyMap<string, WorkloadFactory> = new Map<string, WorkloadFactory>([
  ['append', (random, activeKeyCount) => new AppendWorkload(random, activeKeyCount)],
  ['set', (random, activeKeyCount) => new SetWorkload(random, activeKeyCount)],
  ['register', (random, activeKeyCount) => new RegisterWorkload(random, activeKeyCount)],
  ['counter', (random, activeKeyCount) => new CounterWorkload(random, activeKeyCount)],
  ['bank', (random, activeKeyCount) => new BankWorkload(random, activeKeyCount)],
  ['scan', (random, activeKeyCount) => new ScanWorkload(random, activeKeyCount)],
  ['paging', (random) => new PagingWorkload(random)],
  [
    'redis-list',
    (random, activeKeyCount) => new AppendWorkload(random, activeKeyCount, redisListOperations),
  ],
  [
    'redis-counter',
    (random, activeKeyCount) => new CounterWorkload(random, activeKeyCount, redisCounterOperations),
  ],
  ['redis-queue', () => new QueueWorkload()],
  ['redis-strings', (random, activeKeyCount) => new StringsWorkload(random, activeKeyCount)],
  ['watch', (_, activeKeyCount) => new WatchWorkload(activeKeyCount)],
  ['txn', (random, activeKeyCount) => new TxnWorkload(random, activeKeyCount)],
  ['txn-large', (random, activeKeyCount) => new LargeTxnWorkload(random, activeKeyCount)],
  ['lock', (_random, _activeKeyCount, oldClientPath) => new LockWorkload(oldClientPath)],
]);
