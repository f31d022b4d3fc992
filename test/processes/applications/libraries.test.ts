/**
 * Runs programs that use popular Redis libraries through a load balancer, and compares their output
 * with that on Redis. Most of them fail when a connection breaks, so the node that is killed here dies
 * before they start. `failover.test.ts` kills one while a program runs.
 *
 * The full size runs every program in every situation. The small size runs them in database 0, which
 * is the hardest for Quorate, because a library's scripts and transactions span shards there.
 */
import { expect } from 'chai';
import { chooseSize, isFullSize } from '../../support/cases.js';
import { leaderOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { withLoadBalancer } from '../support/load-balancer.js';
import {
  failoverPrograms,
  programTimeoutMs,
  runInEmptyDatabase,
  runOnRedis,
} from './library-comparison.js';
import { killNode } from './node-kill.js';
import { areProgramsInstalled } from './running-program.js';

const allPrograms: Readonly<Record<string, string>> = {
  BullMQ: 'bullmq.cjs',
  Bull: 'bull.cjs',
  'Bee-Queue': 'bee-queue.cjs',
  Sidekiq: 'sidekiq.rb',
  Celery: 'celery_tasks.py',
  RQ: 'rq_tasks.py',
  'redis-py, with pipelines and locks,': 'redis_py.py',
  'django-redis': 'django_cache.py',
  channels_redis: 'channels_layer.py',
  limits: 'rate_limits.py',
  '@keyv/redis': 'keyv.cjs',
  'connect-redis': 'connect-redis.cjs',
  'rate-limiter-flexible': 'rate-limiter-flexible.cjs',
  redlock: 'redlock.cjs',
  'valkey-glide': 'valkey-glide.cjs',
  phpredis: 'sessions.php',
  'redis-cli': 'redis-cli.sh',
  // At the small size, these are left to `failover.test.ts`.
  ...chooseSize({ small: {}, full: failoverPrograms }),
};

/**
 * At the small size, BullMQ, Sidekiq and RQ are left to the tests of job queues under faults. The other
 * omitted libraries are queues, caches and rate limiters, of which another one runs.
 */
const omittedNames: readonly string[] = chooseSize({
  small: ['BullMQ', 'Sidekiq', 'RQ', 'Bull', 'django-redis', 'limits'],
  full: [],
});
const programs = Object.fromEntries(
  Object.entries(allPrograms).filter(([name]) => !omittedNames.includes(name)),
);

/**
 * At the small size, only these programs also run after a kill. Between them, they use
 * scripts, transactions, blocking commands and scans.
 */
const repeatedCommands: readonly string[] = chooseSize({
  small: ['bee-queue.cjs', 'redis_py.py'],
  full: Object.values(programs),
});
const repeatedPrograms = Object.fromEntries(
  Object.entries(programs).filter(([, command]) => repeatedCommands.includes(command)),
);

describe('Redis libraries behind a load balancer', function () {
  this.timeout(3 * programTimeoutMs);
  let quorate: RunningCluster;
  let stopCluster: (() => Promise<void>) | undefined;

  before(async function () {
    if (!areProgramsInstalled()) this.skip();
    quorate = await startCluster({ shards: 4, redis: true, flags: { 'redis-flush': 'true' } });
    stopCluster = () => quorate.stop();
  });

  after(() => stopCluster?.());

  function comparePrograms(chosen: typeof programs, database: number): void {
    for (const [name, command] of Object.entries(chosen))
      it(`${name} gives the same results as on Redis, in database ${database}`, async () => {
        const { cluster } = quorate;
        const [expected, actual] = await Promise.all([
          runOnRedis(command, database),
          withLoadBalancer(cluster, cluster.ids, ({ address }) =>
            runInEmptyDatabase(command, `redis://${address}/${database}`),
          ),
        ]);
        expect(actual).to.deep.equal(expected);
      });
  }

  describe('with three nodes', () => {
    // Database 0 is spread over all shards, and database 1 is one slot.
    comparePrograms(programs, 0);
    if (isFullSize) comparePrograms(repeatedPrograms, 1);
  });

  describe('after a leader has been killed', () => {
    before(async () => killNode(quorate.cluster, await leaderOf(quorate.cluster)));
    comparePrograms(repeatedPrograms, 0);
  });
});
