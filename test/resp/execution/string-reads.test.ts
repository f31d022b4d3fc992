import { expect } from 'chai';
import { waitUntil } from '../../api/client-port.js';
import { put, write } from '../../shard/support/command-texts.js';
import type { RedisClient } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('MGET and pipelined GETs on the plain port', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  let jobs: () => number;

  beforeEach(async () => {
    redis = await ShardRedis.open({ plainOrder: 'connection' });
    client = redis.client();
    for (const command of ['SET a 1', 'SET b 2', 'RPUSH list x']) await client.ask(command);
    jobs = redis.countJobs();
  });
  afterEach(() => redis.close());

  it('need no job', async () => {
    const replies = await client.askAll(['GET b', 'MGET a none b', 'GET none', 'GET a']);
    expect(replies).to.deep.equal(['2', ['1', null, '2'], null, '1']);
    expect(await client.ask('MGET b a')).to.deep.equal(['2', '1']);
    expect(jobs()).to.equal(0);
  });

  it('leave the keys of one slot, such as a numbered database, to a job', async () => {
    for (const command of ['SELECT 1', 'SET b 3']) await client.ask(command);
    expect(await client.askAll(['GET a', 'MGET a b'])).to.deep.equal([null, [null, '3']]);
    expect(jobs()).to.equal(1);
  });

  it('leave a large reply to a job, which enforces the size limits', async () => {
    const value = 'x'.repeat(1_000_000);
    await redis.served.written(write(put('large', value)));
    const replies = await client.ask('MGET a large large large large large');
    expect(replies).to.deep.equal(['1', ...Array<string>(5).fill(value)]);
    expect(jobs()).to.equal(1);
  });

  it('leave a key of another type to a job', async () => {
    const [first, second, third] = await client.askAll(['GET a', 'GET list', 'MGET list b']);
    expect([first, third]).to.deep.equal(['1', [null, '2']]);
    expect(second).to.match(/^-WRONGTYPE/);
    expect(jobs()).to.equal(1);
  });

  it('D191: need no job at the leader of their one shard, even if a key changes during the read', async () => {
    const { served } = redis;
    served.group.readsAtOnce = false;
    const replies = client.askAll(['GET a', 'GET b']);
    await waitUntil('the read', () => served.group.waitingReads.length > 0);
    await served.written(write(put('b', 'new')));
    served.group.readsAtOnce = true;
    served.group.releaseReads();
    expect(await replies).to.deep.equal(['1', 'new']);
    expect(jobs()).to.equal(0);
  });
});
