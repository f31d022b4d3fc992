import { expect } from 'chai';
import type { ShardLocksMessage } from '../../../proto/messages.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { DashboardClient } from '../../support/dashboard-client.js';
import { parseMetrics, valueOf } from '../../support/prometheus-text.js';
import { RedisClient } from '../../support/redis-client.js';
import { fixedDisk, nearlyFull } from '../support/fixed-disk.js';
import { bytes, withCluster, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const waitMsMax = 30_000;
const incrementBoth = "redis.call('incr',KEYS[1]);redis.call('incr',KEYS[2])";

/** A shard with one replica. */
interface Place {
  readonly shard: number;
  readonly node: number;
}

async function locate({ client }: Fixture, key: string): Promise<Place> {
  const { slots, shards } = await client.topology();
  const slot = slotOf(bytes(key));
  const shard = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
  return { shard, node: shards.find(({ shardId }) => shardId === shard)?.nodes[0] ?? 0 };
}

async function readLocks(cluster: LocalCluster, place: Place): Promise<ShardLocksMessage> {
  const groups = (await cluster.status(place.node))?.groups ?? [];
  const none = { lockedSlots: 0, oldestLockMs: 0, oldestLockCoordinator: 0, decisions: 0 };
  return groups.find(({ groupId }) => groupId === place.shard)?.locks ?? none;
}

function connectRedis(cluster: LocalCluster, { node }: Place): RedisClient {
  return new RedisClient(Number(cluster.node(node).redisPlainAddress?.split(':').at(-1)));
}

/** Runs transactions, and kills their coordinator at a moment when the participant has a lock. */
async function killWhileLocked(
  cluster: LocalCluster,
  coordinator: Place,
  participant: Place,
): Promise<void> {
  const redis = connectRedis(cluster, participant);
  const stop = new AbortController();
  const writing = (async (): Promise<void> => {
    while (!stop.signal.aborted) await redis.ask(`EVAL ${incrementBoth} 2 a b`);
  })();
  await cluster.waitFor('a lock whose coordinator is paused', waitMsMax, async () => {
    cluster.pause(coordinator.node);
    let locks = await readLocks(cluster, participant);
    // A young lock may still get a finish that was sent before the pause.
    while (locks.lockedSlots > 0 && locks.oldestLockMs < 1000)
      locks = await readLocks(cluster, participant);
    if (locks.lockedSlots === 0) cluster.resume(coordinator.node);
    return locks.lockedSlots > 0;
  });
  stop.abort();
  await cluster.kill(coordinator.node);
  await writing;
  redis.close();
}

async function expectLockShown(
  cluster: LocalCluster,
  coordinator: Place,
  { shard, node }: Place,
): Promise<void> {
  const { clientAddress, httpAddress } = cluster.node(node);
  const problem = new RegExp(
    `shard ${shard}: 1 slot is locked; the oldest lock has waited \\d+ s for shard ${coordinator.shard}`,
  );
  const quorate = new QuorateCommand([clientAddress]);
  await Promise.all([
    quorate.expect('cluster status', 3, problem),
    quorate.expect('cluster check --timeout 1s', 3, problem),
  ]);
  const metrics = parseMetrics(await (await fetch(`http://${httpAddress}/metrics`)).text());
  const labels = { shard: String(shard), coordinator: String(coordinator.shard) };
  expect(valueOf(metrics, 'quorate_shard_oldest_lock_seconds', labels)).to.be.above(5);
  const { groups } = await new DashboardClient(httpAddress).overview();
  const group = groups.find(({ id }) => id === shard);
  expect(group?.health).to.equal('critical');
  expect(group?.locks).to.include({ slots: 1, coordinator: coordinator.shard });
}

describe('a lock whose coordinator is down', function () {
  this.timeout(120_000);

  it('T4: survives a restart, is shown to operators, and ends with its coordinator back, even on a full disk', () =>
    withCluster({ shards: 3, replicas: 1, redis: true }, async (fixture) => {
      const { cluster } = fixture;
      const [coordinator, participant] = [await locate(fixture, 'a'), await locate(fixture, 'b')];
      expect(coordinator.node).not.to.equal(participant.node);
      await killWhileLocked(cluster, coordinator, participant);
      await cluster.kill(participant.node);
      cluster.startNode(participant.node, nearlyFull, { NODE_OPTIONS: fixedDisk });
      await cluster.waitFor('an old lock', waitMsMax, async () => {
        return (await readLocks(cluster, participant)).oldestLockMs > 5000;
      });
      await expectLockShown(cluster, coordinator, participant);
      cluster.startNode(coordinator.node);
      await cluster.waitUntilReady(waitMsMax);
      await cluster.waitFor('no lock and no decision record', waitMsMax, async () => {
        const { lockedSlots } = await readLocks(cluster, participant);
        return lockedSlots + (await readLocks(cluster, coordinator)).decisions === 0;
      });
      const [a, b] = await Promise.all(
        ['a', 'b'].map(async (key) => (await fixture.client.get({ key: bytes(key) })).kv?.value),
      );
      expect(a).to.deep.equal(b);
    }));
});
