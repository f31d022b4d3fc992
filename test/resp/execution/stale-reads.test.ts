import { expect } from 'chai';
import { nodeId } from '../../../raft/index.js';
import { Tracker } from '../../../src/resp/tracking/tracker.js';
import type { RouterOptions } from '../../../src/router/router.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { notAppliedError } from '../../../src/runtime/errors.js';
import { lagWaitMsMax } from '../../../src/shard/reads/reader-rounds.js';
import { waitUntil } from '../../api/client-port.js';
import type { FakeGroup } from '../../shard/support/fake-group.js';
import type { RedisClient } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

/** The leader of these tests answers every forwarded request with this error. */
const forwarded = 'the leader was asked';
const routing: Partial<RouterOptions> = {
  findAddress: () => 'leader:7400',
  forwarder: { forward: (_, done) => done(notAppliedError('KV_INTERNAL', forwarded), undefined) },
};

describe('Redis reads on a read replica', () => {
  let redis: ShardRedis;
  let group: FakeGroup;
  let client: RedisClient;

  /** Sends the commands as a pipeline, and returns the number of read indexes that they have requested. */
  async function countRounds(...commands: string[]): Promise<number> {
    const before = group.reads.length;
    expect(String(await client.askAll(commands))).not.to.match(/(^|,)-/);
    return group.reads.length - before;
  }

  beforeEach(async () => {
    const tracker = new Tracker({
      tableBytesMax: MiB,
      watchAllKeys: (sink) => {
        queueMicrotask(() => sink.onEstablished());
        return () => undefined;
      },
    });
    redis = await ShardRedis.open({ plainOrder: 'connection', tracker }, routing);
    ({ group } = redis.served);
    client = redis.client();
    for (const write of ['SET a 1', 'SET b 2 PX 500', 'HSET h f 3', 'GET a'])
      await client.ask(write);
    group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    [group.isReader, group.leaderNode] = [true, nodeId(2)];
    expect(await client.ask('CLIENT STALENESS 4000')).to.equal('OK');
  });
  afterEach(() => redis.close());

  it('need no round within the bound, alone or in a pipeline', async () => {
    const reads = ['GET a', 'GET b', 'HGET h f', 'MGET a b c', 'STRLEN b'];
    for (const read of reads) expect(await countRounds(read), read).to.equal(0);
    expect(await countRounds('GET a', 'GET b')).to.equal(0);
    expect(await countRounds(...reads)).to.equal(0);
    expect(await client.askAll(reads)).to.eql(['1', '2', '3', ['1', '2', null], 1]);
  });

  it('are linearizable on other connections, in MULTI, and after the bound is removed', async () => {
    expect(await countRounds('MULTI', 'GET a', 'EXEC')).to.equal(1);
    expect(await countRounds('CLIENT STALENESS 0', 'GET a', 'CLIENT STALENESS 9')).to.equal(1);
    expect(await countRounds('RESET', 'GET a', 'CLIENT STALENESS 9')).to.equal(1);
    client = redis.client();
    expect(await countRounds('GET a')).to.equal(1);
  });

  for (const [begin, end] of [
    ['WATCH a', 'UNWATCH'],
    ['CLIENT TRACKING ON', 'CLIENT TRACKING OFF'],
  ] as const)
    it(`D676: are linearizable after ${begin}`, async () => {
      await countRounds(begin);
      for (const read of ['GET a', 'HGET h f', 'MGET a b'])
        expect(await countRounds(read), read).to.equal(1);
      expect(await countRounds(end, 'GET a')).to.equal(0);
    });

  it('start one round in the background at half of the bound, and wait for a round beyond it', async () => {
    group.readsAtOnce = false;
    await redis.served.pass(2001);
    expect([await countRounds('GET a'), await countRounds('HGET h f')]).to.eql([1, 0]);
    await redis.served.pass(2000);
    const reply = client.ask('GET a');
    await waitUntil('a second round', () => group.waitingReads.length === 2);
    group.releaseReads();
    expect(await reply).to.equal('1');
  });

  it('leave TTL and an expired key to the leader, although the shard is idle', async () => {
    expect(await client.ask('TTL b')).to.contain(forwarded);
    await redis.served.pass(501);
    for (const read of ['GET b', 'STRLEN b'])
      expect(await client.ask(read), read).to.contain(forwarded);
  });

  it('D675: go to the leader while the replica lags, unless their bound allows its age', async () => {
    const strict = redis.client();
    group.readsAtOnce = false;
    const first = strict.ask('GET a');
    await waitUntil('a round', () => group.waitingReads.length === 1);
    await redis.served.pass(lagWaitMsMax);
    expect(await first).to.contain(forwarded);
    for (const read of ['GET a', 'HGET h f', 'SCAN 0'])
      expect(await strict.ask(read), read).to.contain(forwarded);
    expect(await client.ask('GET a')).to.equal('1');
    group.readsAtOnce = true;
    group.releaseReads();
    expect(await strict.ask('GET a')).to.equal('1');
  });

  it('keep their bound if a new one is invalid', async () => {
    for (const bound of ['-1', '1.5', '5s', '3600001'])
      expect(await client.ask(`CLIENT STALENESS ${bound}`)).to.equal(
        '-ERR staleness must be 1 to 3600000 milliseconds, or 0 for linearizable reads',
      );
    expect(await countRounds('GET a')).to.equal(0);
  });
});
