import { expect } from 'chai';
import fc from 'fast-check';
import { nodeId } from '../../../raft/index.js';
import { KvError } from '../../../src/runtime/errors.js';
import { KeyspaceNotifier } from '../../../src/resp/pubsub/keyspace-notifier.js';
import { parseNotificationFlags } from '../../../src/resp/pubsub/notification-flags.js';
import type { RouterOptions } from '../../../src/router/router.js';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { listWriteKeys } from '../../../src/shard/apply/commands/write-slot.js';
import { waitUntil } from '../../api/client-port.js';
import { grant } from '../../shard/support/leases.js';
import { cases } from '../../support/cases.js';
import type { RedisClient } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('MSET and pipelined writes on the plain port', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  let jobs: () => number;

  async function open(routing: Partial<RouterOptions> = {}): Promise<void> {
    redis = await ShardRedis.open({ plainOrder: 'connection' }, routing);
    client = redis.client();
    await client.ask('SET a 1');
    jobs = redis.countJobs();
  }
  afterEach(() => redis.close());

  it('need one log entry and no job', async () => {
    await open();
    const { length } = redis.served.group.proposed;
    const replies = await client.askAll(['INCR a', 'MSET b 5 c 6', 'DECRBY g 2', 'SET d 8']);
    expect(replies).to.deep.equal([2, 'OK', -2, 'OK']);
    expect(await client.ask('MSET e 9 f 10')).to.equal('OK');
    expect([jobs(), redis.served.group.proposed.length]).to.deep.equal([0, length + 2]);
    expect(await client.ask('MGET a b c d e f')).to.deep.equal(['2', '5', '6', '8', '9', '10']);
  });

  it('write to the selected database, and set or remove an expiry', async () => {
    await open();
    for (const command of ['SELECT 1', 'SET c 1 EX 9']) await client.ask(command);
    await client.askAll(['SETEX b 100 1', 'MSET a 2 c 3']);
    expect(jobs()).to.equal(0);
    const replies = await client.askAll(['TTL b', 'TTL c', 'GET a', 'SELECT 0', 'GET a']);
    expect(replies).to.deep.equal([100, -1, '2', 'OK', '1']);
  });

  it('T10: run once, as a job, if an increment needs its handler', async () => {
    await open();
    await client.ask(`MSET b x big ${Number.MAX_SAFE_INTEGER}`);
    const replies = await client.askAll(['INCR a', 'INCR b', 'INCR c']);
    expect(replies).to.deep.equal([2, '-ERR value is not an integer or out of range', 1]);
    await client.askAll(['INCR a', 'INCR big']);
    expect(await client.ask('MGET big a')).to.deep.equal([String(2 ** 53), '3']);
    expect(jobs()).to.equal(2);
  });

  it('write a repeated key once, so that watchers see one value per revision', async () => {
    await open();
    const { proposed } = redis.served.group;
    const { length } = proposed;
    expect(await client.ask('MSET a 2 b 3 a 4')).to.equal('OK');
    expect(await client.askAll(['INCR a', 'INCR b', 'INCRBY a 5'])).to.deep.equal([5, 4, 10]);
    const keys = proposed.slice(length).map((entry) => {
      const command = decodeCommand(entry);
      const operation = command.kind === 'writes' ? command.writes[0]?.operation : undefined;
      return operation && listWriteKeys(operation).join();
    });
    expect([jobs(), keys]).to.deep.equal([0, ['a,b', 'a,b']]);
  });

  it('run as a job if an intermediate value of a counter may be too large for the fast path', async () => {
    await open();
    await client.ask(`SET a ${Number.MAX_SAFE_INTEGER}`);
    await client.askAll(['INCRBY a 2', 'DECRBY a 2']);
    expect(jobs()).to.equal(1);
  });

  it('keep only the expiry of the last write of a repeated key', async () => {
    await open();
    await client.askAll(['SETEX a 100 1', 'SET a 2', 'SET b 1', 'SETEX b 100 2']);
    expect(jobs()).to.equal(0);
    expect(await client.askAll(['TTL a', 'TTL b'])).to.deep.equal([-1, 100]);
  });

  it('reply as if each command ran alone, whatever keys repeat', async () => {
    await open();
    const limit = BigInt(Number.MAX_SAFE_INTEGER);
    const number = fc.constantFrom(0n, 1n, 2n, -1n, -2n, limit - 1n, limit, -limit);
    const write = fc.tuple(fc.constantFrom('SET', 'INCRBY'), fc.constantFrom('x', 'y'), number);
    const values = { x: 0n, y: 0n };
    await fc.assert(
      fc.asyncProperty(fc.array(write, { minLength: 2, maxLength: 4 }), async (writes) => {
        const expected = writes.map(([name, key, amount]) => {
          values[key] = name === 'SET' ? amount : values[key] + amount;
          return name === 'SET' ? 'OK' : Number(values[key]);
        });
        expect(await client.askAll(writes.map((each) => each.join(' ')))).to.deep.equal(expected);
        const stored = await client.askAll(['INCRBY x 0', 'INCRBY y 0', 'MGET x y']);
        expect(stored[2]).to.deep.equal([String(values.x), String(values.y)]);
      }),
      { numRuns: cases(100) },
    );
  });

  it('run as a job if a key repeats and each write must be notified', async () => {
    const notifier = new KeyspaceNotifier({
      broker: { publish: () => 0 },
      atEndOfTick: setImmediate,
      storeFlags: () => Promise.resolve(),
    });
    notifier.configure(parseNotificationFlags('EA') ?? 0);
    redis = await ShardRedis.open({ plainOrder: 'connection', notifier });
    [client, jobs] = [redis.client(), redis.countJobs()];
    expect([await client.ask('MSET a 2 b 3'), jobs()]).to.deep.equal(['OK', 0]);
    expect([await client.ask('MSET a 2 a 4'), jobs()]).to.deep.equal(['OK', 1]);
  });

  it('leave a malformed MSET, and a key that holds a lease, to a job', async () => {
    await open();
    await redis.served.written(grant('lease'));
    const replies = await client.askAll(['MSET a 2 lease x', 'SET b 3']);
    expect(replies[0]).to.match(/^-WRONGTYPE/);
    expect(await client.ask('MSET a 2 b')).to.match(/^-ERR wrong number/);
    expect(await client.ask('MGET a b')).to.deep.equal(['1', '3']);
  });

  it('are not sent again if their outcome is unknown', async () => {
    await open();
    const { group } = redis.served;
    group.atOnce = false;
    const replies = client.askAll(['INCR a', 'INCR b']);
    await waitUntil('the proposal', () => group.waiting.length > 0);
    group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    for (const reply of await replies) expect(reply).to.match(/^-UNKNOWN/);
    expect(jobs()).to.equal(0);
  });

  it('D140: are forwarded only as a job, which has a receipt', async () => {
    const paths: string[] = [];
    const refusal = new KvError('refused', { code: 'KV_INVALID', outcome: 'notApplied' });
    await open({
      findAddress: () => 'leader:1',
      forwarder: {
        forward: ({ path }, done) => {
          paths.push(path);
          done(refusal, undefined);
        },
      },
    });
    const { group } = redis.served;
    group.atOnce = false;
    const reply = client.ask('MSET a 2 b 3');
    await waitUntil('the proposal', () => group.waiting.length > 0);
    group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    group.leaderNode = nodeId(2);
    expect(await reply).to.match(/refused/);
    expect(await client.ask('MSET a 2 b 3')).to.match(/refused/);
    expect([jobs(), paths.map((path) => /Command/.test(path))]).to.deep.equal([2, [true, true]]);
  });
});
