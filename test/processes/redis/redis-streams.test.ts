import { expect } from 'chai';
import { Redis } from 'ioredis';
import { followerOf, leaderOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

describe('stream readers that are blocked on a follower', function () {
  this.timeout(60_000);
  let fixture: RunningCluster;
  let follower: number;
  const clients: Redis[] = [];

  function connect(): Redis {
    const { redisPlainAddress = '' } = fixture.cluster.node(follower);
    const client = new Redis(`redis://${redisPlainAddress}/1`, { retryStrategy: () => null });
    clients.push(client);
    return client;
  }

  const untilBlocked = (redis: Redis, count: number): Promise<void> =>
    fixture.cluster.waitFor(`${count} blocked clients`, 30_000, async () =>
      (await redis.info('clients')).includes(`blocked_clients:${count}\r`),
    );

  before(async () => {
    fixture = await startCluster({ redis: true, shards: 1, flags: { 'redis-flush': 'true' } });
  });
  beforeEach(async () => {
    follower = await followerOf(fixture.cluster);
  });
  afterEach(() => {
    for (const client of clients.splice(0)) client.disconnect();
  });
  after(() => fixture.stop());

  it('D132: get the next entry after the leader has changed, as do consumers', async () => {
    const redis = connect();
    await redis.xadd('moved', '1', 'f', 'old');
    await redis.xgroup('CREATE', 'moved', 'g', '$');
    const replies = Promise.all([
      connect().xread('BLOCK', 0, 'STREAMS', 'moved', '$'),
      connect().xreadgroup('GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 'moved', '>'),
    ]);
    await untilBlocked(redis, 2);
    const leader = await leaderOf(fixture.cluster);
    const next = fixture.cluster.ids.find((id) => id !== leader && id !== follower) ?? 0;
    await new QuorateCommand(fixture.cluster.endpoints).expect(
      `shard transfer-leader 1 --to ${next}`,
      0,
      /./,
    );
    await redis.xadd('moved', '2', 'f', 'new');
    const delivery = [['moved', [['2-0', ['f', 'new']]]]];
    expect(await replies).to.deep.equal([delivery, delivery]);
    expect(await redis.xpending('moved', 'g')).to.deep.equal([1, '2-0', '2-0', [['c', '1']]]);
  });

  it('get an error as consumers when the database is flushed', async () => {
    const redis = connect();
    await redis.xgroup('CREATE', 'flushed', 'g', '$', 'MKSTREAM');
    const reply = connect()
      .xreadgroup('GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 'flushed', '>')
      .catch(String);
    await untilBlocked(redis, 1);
    await redis.xadd('other', '*', 'f', 'v');
    await redis.flushdb();
    expect(await reply).to.match(/NOGROUP No such key 'flushed'/);
  });

  it('D132: get the next entry after the leader was killed', async () => {
    const { cluster } = fixture;
    const redis = connect();
    await redis.xadd('killed', '1', 'f', 'old');
    const reply = connect().xread('BLOCK', 0, 'STREAMS', 'killed', '$');
    await untilBlocked(redis, 1);
    // This write takes longer than the read that resolves `$`.
    await redis.xadd('other', '*', 'f', 'v');
    const leader = await leaderOf(cluster);
    await cluster.kill(leader);
    await cluster.waitFor('a new leader', 30_000, () =>
      redis.xlen('killed').then(Boolean, () => false),
    );
    await redis.xadd('killed', '2', 'f', 'new');
    expect(await reply).to.deep.equal([['killed', [['2-0', ['f', 'new']]]]]);
  });
});
