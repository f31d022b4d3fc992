/** Runs programs that use popular Redis libraries, and compares their output with that on Redis. */
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { freePorts } from '../../../src/testing/ports.js';
import { RealRedis } from '../../resp/support/real-redis.js';
import { followerOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { areProgramsInstalled, RunningProgram } from './running-program.js';

/** Database 0 is spread over all shards, and database 1 is one slot. */
const databases = [0, 1];
const programTimeoutMs = 90_000;
const programs: Readonly<Record<string, string>> = {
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
  '@socket.io/redis-adapter': 'socket-io.cjs',
  'valkey-glide': 'valkey-glide.cjs',
  phpredis: 'sessions.php',
  'redis-cli': 'redis-cli.sh',
};

async function runInEmptyDatabase(file: string, url: string): Promise<readonly string[]> {
  const client = new Redis(url);
  await client.flushdb().finally(() => {
    client.disconnect();
  });
  return new RunningProgram(prepareProgram(`libraries/${file}`, url)).finish(programTimeoutMs);
}

describe('Redis libraries, through a node that does not lead', function () {
  this.timeout(3 * programTimeoutMs);
  let quorate: RunningCluster | undefined;
  let redis: RealRedis | undefined;
  let redisAddress = '';

  before(async function () {
    if (!areProgramsInstalled()) this.skip();
    const [port] = await freePorts(1);
    redisAddress = `127.0.0.1:${port}`;
    redis = await RealRedis.start(['--port', String(port), '--bind', '127.0.0.1']);
    quorate = await startCluster({ shards: 4, redis: true, flags: { 'redis-flush': 'true' } });
  });

  after(async () => {
    redis?.close();
    await quorate?.stop();
  });

  for (const database of databases)
    for (const [name, file] of Object.entries(programs))
      it(`${name} gives the same results as on Redis, in database ${database}`, async () => {
        if (quorate === undefined) throw new Error('the cluster has not started');
        const { cluster } = quorate;
        const { redisPlainAddress } = cluster.node(await followerOf(cluster));
        const [expected, actual] = await Promise.all(
          [redisAddress, redisPlainAddress].map((address) =>
            runInEmptyDatabase(file, `redis://${address}/${database}`),
          ),
        );
        expect(expected?.at(-1)).to.equal('end');
        expect(actual).to.deep.equal(expected);
      });
});
