/** Lists every workload by name. */
import type { Random } from '../random.js';
import { AppendWorkload } from './append.js';
import { BankWorkload } from './bank.js';
import { CounterWorkload } from './counter.js';
import { QueueWorkload } from './queue.js';
import { redisCounterOperations, redisListOperations } from './redis.js';
import { RegisterWorkload } from './register.js';
import { ScanWorkload } from './scan.js';
import { SetWorkload } from './set.js';
import type { Workload } from './workload.js';

/** Creates a workload that uses `activeKeyCount` keys at the same time. */
type WorkloadFactory = (random: Random, width: number) => Workload;

export const workloads: ReadonlyMap<string, WorkloadFactory> = new Map<string, WorkloadFactory>([
  ['append', (random, width) => new AppendWorkload(random, width)],
  ['set', (random, width) => new SetWorkload(random, width)],
  ['register', (random, width) => new RegisterWorkload(random, width)],
  ['counter', (random, width) => new CounterWorkload(random, width)],
  ['bank', (random, width) => new BankWorkload(random, width)],
  ['scan', (random, width) => new ScanWorkload(random, width)],
  ['redis-list', (random, width) => new AppendWorkload(random, width, redisListOperations)],
  ['redis-counter', (random, width) => new CounterWorkload(random, width, redisCounterOperations)],
  ['redis-queue', () => new QueueWorkload()],
]);
