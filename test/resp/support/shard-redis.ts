/** A Redis port on a single shard, whose Raft group and clock the test controls. */
import { ClusterFeatures } from '../../../src/config/level.js';
import { defaultLimits } from '../../../src/config/limits.js';
import type { BufferBudget } from '../../../src/resp/connection/buffers/buffer-budget.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { JobRouter } from '../../../src/resp/execution/job-router.js';
import { Store } from '../../../src/resp/store/store.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { Router, type RouterOptions } from '../../../src/router/router.js';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { isOnePhase } from '../../../src/shard/apply/commands/write-slot.js';
import { findScanStart } from '../../../src/shard/reads/scan-cursor.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { RedisClient } from '../../support/redis-client.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { createTestContext, notTested, type TestContext } from './command-context.js';

const limits = {
  argumentBytesMax: 10_000,
  commandBytesMax: 100_000,
  argumentsMax: 1000,
  keysInFlightMax: 16,
  unreadBytesMax: 1_000_000,
};

export class ShardRedis {
  readonly served: ServedShard;
  readonly listener: RespListener;
  readonly router: Router;
  readonly jobs: JobRouter;
  private readonly clients: RedisClient[] = [];

  private constructor(
    served: ServedShard,
    listener: RespListener,
    router: Router,
    jobs: JobRouter,
  ) {
    this.jobs = jobs;
    this.router = router;
    this.served = served;
    this.listener = listener;
  }

  /** `routing` can make the port forward its requests, as if another node led the shard. */
  static async open(
    context: Partial<TestContext> = {},
    routing: Partial<RouterOptions> = {},
    connectionLimits: Partial<typeof limits> = {},
    served = ServedShard.leading(),
    buffers?: BufferBudget,
  ): Promise<ShardRedis> {
    const { clock, shard, link, log } = served;
    const router = new Router({
      features: new ClusterFeatures(() => served.level),
      clock,
      findSlot: slotOf,
      clusterId: 'test',
      forwarder: { forward: notTested },
      findRoute: () => ({ kind: 'local', shard }),
      findScanStart: (page) => {
        const { slot } = findScanStart(page);
        return { hashSlot: slot, slot: () => slot };
      },
      findAddress: () => undefined,
      mapVersion: () => 1,
      findOwner: () => undefined,
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => false,
      ...routing,
    });
    const atEndOfTick = clock.atEndOfTick.bind(clock);
    const jobs = new JobRouter(router, {
      random: createSeededRandom(),
      atEndOfTick,
      clock,
      link,
      log,
    });
    const deadlines = new Deadlines(clock);
    const listener = await RespListener.open({
      address: { host: '127.0.0.1', port: 0 },
      context: createTestContext({
        store: new Store({
          router,
          jobs,
          servesPlainClients: () => context.plainOrder === 'connection',
          limits: defaultLimits,
          clock,
          deadlines,
          atEndOfTick,
        }),
        wallMs: () => clock.wallMs(),
        features: new ClusterFeatures(() => served.level),
        ...context,
      }),
      limits: { ...limits, ...connectionLimits },
      ...(buffers && { buffers }),
    });
    return new ShardRedis(served, listener, router, jobs);
  }

  client(): RedisClient {
    const client = new RedisClient(this.listener.port);
    this.clients.push(client);
    return client;
  }

  /** Returns a function that tells how many jobs have been executed since this call. */
  countJobs(): () => number {
    let count = 0;
    const execute = this.jobs.execute.bind(this.jobs);
    this.jobs.execute = (request, done) => {
      count++;
      execute(request, done);
    };
    return () => count;
  }

  /** Counts the log's one-phase commits that stand in for a forwarded job, even if they were rejected. */
  countForwardedCommits(): number {
    return this.served.group.proposed
      .map((entry) => decodeCommand(entry))
      .flatMap((command) => (command.kind === 'writes' ? command.writes : []))
      .filter(({ operation }) => isOnePhase(operation) && operation.receipt !== undefined).length;
  }

  async close(): Promise<void> {
    for (const client of this.clients) client.close();
    await this.listener.close();
  }
}
