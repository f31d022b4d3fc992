/**
 * Concurrent clients share a connection pool over three nodes, as they do behind a load balancer.
 * They check only what one Redis server guarantees, which the same run on a real Redis confirms.
 */
import { setTimeout } from 'node:timers/promises';
import { expect } from 'chai';
import { parsePort } from '../../../src/testing/ports.js';
import { isInstalled, RealRedis } from '../../resp/support/real-redis.js';
import { SimRandom } from '../../sim/random.js';
import { chooseSize } from '../../support/cases.js';
import { testSeed } from '../../support/property-seed.js';
import { withCluster } from '../support/fixture.js';
import { checkTracking } from './pool/caches.js';
import { ConnectionPool, PoolClient, type Address } from './pool/connection-pool.js';
import { History } from './pool/history.js';
import { checkSubscriptionWindows, MessageOrder } from './pool/messages.js';
import { checkBlockingPops } from './pool/queues.js';
import { checkScans } from './pool/scans.js';

const rounds = chooseSize({ small: 6, full: 100 });
/** A scan in a script or transaction may read 1,000 keys at once, so even the small size has over 2,000. */
const keyGroups = chooseSize({ small: 17, full: 100 });
/** This deadline only ends a hang, such as the wait for a lost invalidation. */
const phaseMsMax = chooseSize({ small: 120_000, full: 600_000 });
/** Loading Lua stalls all nodes at once, which must not cause an election. */
const flags = { 'election-ticks': '80' };

type Task = readonly [name: string, running: Promise<void>];

/** Waits for concurrent tasks, and names those that have not ended at the deadline. */
async function awaitTasks(tasks: readonly Task[], history: History): Promise<void> {
  const unfinished = new Set(tasks);
  const ended = Promise.all(tasks.map((task) => task[1].then(() => unfinished.delete(task))));
  await Promise.race([ended, setTimeout(phaseMsMax, undefined, { ref: false })]);
  const hanging = [...unfinished].map(([name]) => `${name} has not ended`);
  if (hanging.length > 0) throw new Error([...hanging, ...history.listFaults()].join('\n'));
}

async function checkGuarantees(pool: ConnectionPool): Promise<void> {
  const history = new History();
  const random = new SimRandom(testSeed);
  const createClient = (database = 0): PoolClient => new PoolClient(pool, random.split(), database);
  const checkWindows = (name: string): Task => [
    name,
    checkSubscriptionWindows(createClient(), history, { name, rounds }),
  ];
  // A publisher need not wait for a node without subscribers, so this phase has no other subscriber.
  await awaitTasks([checkWindows('only-subscriber')], history);

  const messages = await MessageOrder.subscribe(createClient(), history);
  const tasks = [0, 1].flatMap((db): Task[] => [
    [`publishing in database ${db}`, messages.publishInTurn(createClient(db), 6 * rounds)],
    [`committing in database ${db}`, messages.publishWithCommits(createClient(db), rounds)],
    [`pipelining in database ${db}`, messages.publishInPipelines(createClient(db), rounds)],
    [`scanning in database ${db}`, checkScans(createClient(db), history, keyGroups)],
    [`popping in database ${db}`, checkBlockingPops(createClient(db), history, 3 * rounds)],
    [`tracking in database ${db}`, checkTracking(createClient(db), rounds)],
  ]);
  await awaitTasks([...tasks, checkWindows('further-subscriber')], history);
  await awaitTasks([['receiving the messages', messages.check(createClient())]], history);
  const faults = history.listFaults();
  expect(faults.length, [`seed ${testSeed}`, ...faults].join('\n')).to.equal(0);
}

async function withPool(
  addresses: readonly Address[],
  run: (pool: ConnectionPool) => Promise<void>,
): Promise<void> {
  const pool = new ConnectionPool(addresses);
  try {
    await run(pool);
  } finally {
    pool.close();
  }
}

/** Returns true if every node lists a connection of every node. */
async function seeEachOther(pool: ConnectionPool): Promise<boolean> {
  const lists: string[] = [];
  for (const address of pool.addresses)
    await pool.lend(address, 0, async (redis) => {
      await redis.client('SETNAME', 'probe');
      lists.push(String(await redis.client('LIST')));
    });
  return lists.every((list) => list.match(/ name=probe /g)?.length === lists.length);
}

describe('concurrent clients whose commands each take a random connection of a pool', function () {
  this.timeout(4 * phaseMsMax);

  it('see messages, scans, blocking pops and invalidations in order on three nodes', () =>
    withCluster({ shards: 4, redis: true, flags }, ({ cluster }) => {
      const ports = cluster.nodes.map((node) => parsePort(node.redisPlainAddress ?? ''));
      return withPool(ports, async (pool) => {
        // The nodes start one after another, so each may still take a later one for dead.
        await cluster.waitFor('the nodes to see each other', 60_000, () => seeEachOther(pool));
        await checkGuarantees(pool);
      });
    }));

  it('see the same orders on one redis-server', async function () {
    if (!isInstalled) this.skip();
    const redis = await RealRedis.start();
    try {
      await withPool([redis.path, redis.path, redis.path], checkGuarantees);
    } finally {
      redis.close();
    }
  });
});
