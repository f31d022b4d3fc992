/** Tests which writes keep a key on its lease, on the leader of one shard. */
import { expect } from 'chai';
import type { LeaseId, Write } from '../../../../src/shard/apply/command.js';
import { ShardRedis } from '../../../resp/support/shard-redis.js';
import { increment, put, session, transaction, write } from '../../support/command-texts.js';
import { grant, revoke, toLeaseId } from '../../support/leases.js';

/** A gRPC write, or Redis commands that are separated by commas. */
type Change = Write | string;

const key = '{a}key';
const keeping: Readonly<Record<string, Change>> = {
  'an increment': write(increment(key, 1)),
  'an increment in a transaction': write(transaction([], [increment(key, 1)])),
  'an increment in a one-phase commit': write({
    ...transaction([], [increment(key, 1), increment('{b}other', 1)]),
    isOnePhase: true,
  }),
  'a put that keeps the expiry': write(put(key, '2', { ttlMs: 60_000, keepsExpiry: true })),
  INCR: `INCR ${key}`,
  DECRBY: `DECRBY ${key} 2`,
  INCRBYFLOAT: `INCRBYFLOAT ${key} 0.5`,
  APPEND: `APPEND ${key} x`,
  SETRANGE: `SETRANGE ${key} 3 x`,
  SETBIT: `SETBIT ${key} 20 1`,
  BITFIELD: `BITFIELD ${key} INCRBY u8 8 1`,
  'SET KEEPTTL': `SET ${key} x KEEPTTL`,
  'MSETEX KEEPTTL across slots': `MSETEX 2 ${key} x {b}other y KEEPTTL`,
  'a script': `EVAL redis.call('incr',KEYS[1])return(redis.call('incr',KEYS[1])) 1 ${key}`,
  'the writes of a string in chunks': `SETRANGE ${key} 2000000 x, APPEND ${key} y`,
};
const detaching: Readonly<Record<string, Change>> = {
  'a put': write(put(key, '2')),
  'a put and an increment': write(transaction([], [put(key, '2'), increment(key, 1)])),
  SET: `SET ${key} 2`,
  EXPIRE: `EXPIRE ${key} 100`,
  'DEL and INCR': `MULTI, DEL ${key}, INCR ${key}, EXEC`,
  'SET and APPEND': `MULTI, SET ${key} 2, APPEND ${key} 0, EXEC`,
  'INCR and EXPIRE': `MULTI, INCR ${key}, EXPIRE ${key} 100, EXEC`,
  'EXPIRE and PERSIST': `MULTI, EXPIRE ${key} 100, PERSIST ${key}, EXEC`,
};

describe('a key on a lease', () => {
  let redis: ShardRedis;
  beforeEach(async () => {
    redis = await ShardRedis.open();
  });
  afterEach(() => redis.close());

  async function attachKey(leaseKey = '{a}lease'): Promise<LeaseId> {
    const { results } = await redis.served.written(grant(leaseKey, 3_600_000));
    const lease = toLeaseId(leaseKey, results[0]);
    await redis.served.written(write(put(key, '1', { lease })));
    return lease;
  }

  async function change(each: Change): Promise<void> {
    const results =
      typeof each === 'string'
        ? await redis.client().askAll(each.split(', '))
        : (await redis.served.written(each)).results;
    expect(JSON.stringify(results)).not.to.match(/"-[A-Z]|refused/);
  }

  async function outlives(lease: LeaseId): Promise<boolean> {
    await change(revoke(lease));
    return (await redis.client().ask(`EXISTS ${key}`)) === 1;
  }

  for (const [name, each] of Object.entries(keeping)) {
    it(`D915: stays on it after ${name}`, async () => {
      const lease = await attachKey();
      await change(each);
      const read = redis.served.read([key]);
      await redis.served.settle();
      expect(read.result.values[0]).to.deep.include({ lease, expiresAtMs: 0 });
      expect(await outlives(lease)).to.equal(false);
    });

    it(`D916: is detached by ${name} at cluster level 8`, async () => {
      redis.served.level = 8;
      const lease = await attachKey();
      await change(each);
      expect(await outlives(lease)).to.equal(true);
    });
  }

  for (const [name, each] of Object.entries(detaching))
    it(`D158: is detached by ${name}, even after it has kept the lease`, async () => {
      const lease = await attachKey();
      await change(write(increment(key, 1)));
      await change(each);
      expect(await outlives(lease)).to.equal(true);
    });

  it('D915: stays on its latest lease, and not on an earlier one that still lists it', async () => {
    const [earlier, latest] = [await attachKey(), await attachKey('{a}latest')];
    await change(write(increment(key, 1)));
    expect([await outlives(earlier), await outlives(latest)]).to.deep.equal([true, false]);
  });

  it('is incremented once if the increment is retried after the upgrade', async () => {
    redis.served.level = 8;
    await attachKey();
    const once = { ...write(increment(key, 1)), session: { ...session(1, 1), notAfterMs: 0 } };
    await change(once);
    redis.served.level = 9;
    await change(once);
    expect(await redis.client().ask(`GET ${key}`)).to.equal('2');
  });
});
