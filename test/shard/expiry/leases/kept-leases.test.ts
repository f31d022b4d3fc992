/** Tests which writes keep a key on its lease, on the leader of one shard. */
import { expect } from 'chai';
import type { WriteOutcome, WriteResults } from '../../../../src/router/messages/outcomes.js';
import { routeWrite } from '../../../../src/router/round-writes.js';
import { decodeCommand } from '../../../../src/shard/apply/codecs/command-codec.js';
import { decodeValue } from '../../../../src/shard/apply/codecs/value-codec.js';
import type { LeaseId, Write } from '../../../../src/shard/apply/command.js';
import { listWriteKeys, spansSlots } from '../../../../src/shard/apply/commands/write-slot.js';
import { leaseKeysMax } from '../../../../src/shard/apply/fixed-limits.js';
import { isHeavyRound } from '../../../../src/shard/apply/transactions/part.js';
import { noKey } from '../../../../src/slots/slot.js';
import { ShardRedis } from '../../../resp/support/shard-redis.js';
import { bytes, increment, put, session, transaction, write } from '../../support/command-texts.js';
import { grant, numberKeys, revoke, toLeaseId } from '../../support/leases.js';
import { RecordedCall } from '../../support/served-shard.js';

/** A gRPC write, or Redis commands that are separated by commas. */
type Change = Write | string;

const key = '{a}key';
const keeping: Readonly<Record<string, Change>> = {
  'an increment': write(increment(key, 1)),
  'an increment in a transaction': write(transaction([], [increment(key, 1)])),
  'an increment in a transaction across slots': write(
    transaction([], [increment(key, 1), increment('{b}other', 1), increment(key, 1)]),
  ),
  'a put that keeps the expiry': write(put(key, '2', { ttlMs: 60_000, keepsExpiry: true })),
  'a transaction that keeps the expiry': write(
    transaction([], [put(key, '2', { ttlMs: 60_000, keepsExpiry: true })]),
  ),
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
  'a script that commits in pieces': `EVAL for\ti=1,3000\tdo\tredis.call('set','{a}'..i,1)end\treturn(redis.call('incr','${key}')) 1 {a}1`,
  'the writes of a long string': `SETRANGE ${key} 200000 x, APPEND ${key} y`,
};
const onePhaseCommit = write({
  ...transaction([], [increment(key, 1), increment('{b}other', 1)]),
  isOnePhase: true,
});
const tooLargeForLevel8: Readonly<Record<string, string>> = {
  'the writes of a string in chunks': `SETRANGE ${key} 5000000 x`,
  'a script of 10,001 keys': `EVAL for\ti=1,1e4\tdo\tredis.call('set','{a}'..i,1)end\treturn(redis.call('incr',KEYS[1])) 1 ${key}`,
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

  /** Sends a write as the gRPC API does, which runs it in a round if it needs one. */
  async function send(each: Write): Promise<WriteOutcome | undefined> {
    const { router, served } = redis;
    const call = new RecordedCall<WriteResults>();
    const destination = router.findDestination(listWriteKeys(each.operation)[0] ?? noKey);
    const context = { call, redirect: false, mapVersion: 0, wantPositions: false };
    routeWrite(router, { ...context, destination, writes: [each] }, each, call.done);
    await served.until('the reply', () => call.answers.length > 0);
    return call.result.results[0];
  }

  async function grantLease(leaseKey = '{a}lease'): Promise<LeaseId> {
    const { results } = await redis.served.written(grant(leaseKey, 3_600_000));
    return toLeaseId(leaseKey, results[0]);
  }

  async function attachKey(leaseKey?: string): Promise<LeaseId> {
    const lease = await grantLease(leaseKey);
    await change(write(put(key, '1', { lease })));
    return lease;
  }

  async function change(each: Change): Promise<void> {
    const results =
      typeof each === 'string' ? await redis.client().askAll(each.split(', ')) : await send(each);
    expect(JSON.stringify(results)).not.to.match(/"-[A-Z]|failed/);
  }

  async function readRecord() {
    const { machine } = redis.served.replica;
    const engineKey = machine.valueKey(machine.findSlot(bytes(key)), bytes(key));
    const [stored] = await machine.engine.getMany([engineKey]);
    return decodeValue(stored ?? noKey);
  }

  async function outlives(lease: LeaseId): Promise<boolean> {
    await change(revoke(lease));
    return (await redis.client().ask(`EXISTS ${key}`)) === 1;
  }

  const all = { ...keeping, ...tooLargeForLevel8, 'a one-phase commit': onePhaseCommit };
  for (const [name, each] of Object.entries(all))
    it(`D915: stays on it after ${name}`, async () => {
      const lease = await attachKey();
      if (each === onePhaseCommit) await redis.served.written(onePhaseCommit);
      else await change(each);
      expect(await readRecord()).to.deep.include({ lease, expiresAtMs: 0, isLeaseKept: true });
      expect(await outlives(lease)).to.equal(false);
    });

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

  describe('at cluster level 8', () => {
    beforeEach(() => (redis.served.level = 8));

    const once = (operation: Write['operation'], sequence = 1): Write =>
      write(operation, session(1, sequence, { notAfterMs: 0, firstUnacknowledged: 1 }));

    for (const [name, each] of Object.entries(keeping))
      for (const leaseKey of ['{a}lease', '{c}lease'])
        it(`D916: stays on ${leaseKey} without a mark after ${name}`, async () => {
          const lease = await attachKey(leaseKey);
          for (let n = 0; n < 2; n++) await change(each);
          const record = await readRecord();
          expect(record).to.deep.include({ lease, expiresAtMs: 0 });
          expect(record).to.not.have.any.keys('isLeaseKept', 'type');
          expect(await outlives(lease)).to.equal(false);
        });

    for (const [name, line] of Object.entries(tooLargeForLevel8))
      it(`D916: refuses ${name} without an effect`, async () => {
        const lease = await attachKey();
        const [error, ...rest] = await redis.client().askAll([line, `GET ${key}`, 'EXISTS {a}1']);
        expect(error).to.match(
          /4194304 bytes or 10000 records needs cluster level 9.*quorate cluster upgrade/,
        );
        expect([...rest, await outlives(lease)]).to.deep.equal(['1', 0, false]);
      });

    it('D916: is detached by a logged increment of the previous release', async () => {
      const lease = await attachKey();
      await redis.served.replica.one(write(increment(key, 1)));
      expect(await outlives(lease)).to.equal(true);
    });

    it('stays on its lease when several clients increment it and other keys at once', async () => {
      const lease = await attachKey('{c}lease');
      const lines = [`INCR ${key}`, 'INCR {a}other', `MSETEX 2 {b}other 1 {d}other 1 KEEPTTL`];
      const clients = [...lines, ...lines, ...lines].map((line) => redis.client().ask(line));
      await Promise.all([...clients, change(write(increment(key, 1)))]);
      const values = await redis.client().askAll([`GET ${key}`, 'GET {a}other']);
      expect([...values, await outlives(lease)]).to.deep.equal(['5', '3', false]);
    });

    it('needs neither the heavy lane nor the other keys of a full lease', async () => {
      const lease = await attachKey();
      const others = numberKeys('{z}', leaseKeysMax - 1).map((name) => put(name, '1', { lease }));
      await change(write(transaction([], others)));
      const { proposed } = redis.served.group;
      const start = proposed.length;
      await change(`APPEND ${key} 0`);
      const commits = proposed
        .slice(start)
        .map((entry) => decodeCommand(entry))
        .flatMap((each) => (each.kind === 'commit' ? [each.commit] : []))
        .map(({ round, parts }) => ({ isHeavy: isHeavyRound(round), slots: parts.length }));
      expect(commits).to.deep.equal([{ isHeavy: false, slots: 1 }]);
    });

    it('D1140: logs only the increments of keys that have no lease, and get none before', async () => {
      const { served } = redis;
      const lease = await attachKey();
      const attach = (name: string): Write => write(put(name, '1', { lease }));
      const add = (name: string): Write => write(increment(name, 1));
      const inFlight = served.write(attach('{a}earlier'));
      const writes = [
        attach('{a}same'),
        add(key),
        add('{a}earlier'),
        add('{a}same'),
        add('{a}free'),
      ];
      const { results } = await served.written(...writes);
      expect(inFlight.result.results[0]).to.include({ applied: true });
      expect(results.map(spansSlots)).to.deep.equal([false, true, true, true, false]);
      expect(spansSlots((await served.written(onePhaseCommit)).results[0])).to.equal(true);
      await change(write(put('{a}earlier', '1')));
      expect((await served.written(add('{a}earlier'))).results[0]).to.include({ value: 2 });
    });

    for (const line of [`SET ${key} -0`, `GETSET ${key} -0`, `MSET ${key} -0 {b}other 1`])
      it(`D1140: refuses to increment -0 after ${line}, also while that is in flight`, async () => {
        const { served } = redis;
        const { proposed } = served.group;
        const start = proposed.length;
        served.group.atOnce = false;
        const stored = redis.client().ask(line);
        await served.until('the proposal', () => proposed.length > start);
        const early = send(write(increment(key, 1)));
        await served.settle();
        served.group.atOnce = true;
        await served.group.applyWaiting();
        expect(await early).to.nested.include({ 'error.code': 'KV_NOT_INTEGER' });
        await stored;
        const replies = await redis.client().askAll([`INCR ${key}`, `GET ${key}`]);
        expect(replies).to.deep.equal(['-ERR value is not an integer or out of range', '-0']);
      });

    it('D1141: answers a retry in a round from the session buffer', async () => {
      const { served } = redis;
      const writes = [1, 2, 3, 4].map((sequence) => once(increment(key, 1), sequence));
      await served.written(...writes);
      expect(served.replica.machine.sessionBuffer.sessions).to.have.length(1);
      await attachKey();
      expect(await send(once(increment(key, 1), 3))).to.include({ value: 3 });
      expect(await redis.client().ask(`GET ${key}`)).to.equal('1');
    });

    it('is incremented once if the increment is retried after the upgrade', async () => {
      await attachKey();
      await change(once(increment(key, 1)));
      redis.served.level = 9;
      await change(once(increment(key, 1)));
      expect(await redis.client().ask(`GET ${key}`)).to.equal('2');
    });

    const keep = put(key, '2', { ttlMs: 60_000, keepsExpiry: true });
    for (const operation of [keep, transaction([], [keep])])
      it(`D886: keeps an expiry exactly, in a ${operation.kind} whose retry is recognised after the upgrade`, async () => {
        await change(write(put(key, '1', { ttlMs: 9000 })));
        const { expiresAtMs } = await readRecord();
        const first = await send(once(operation));
        expect(await readRecord()).to.deep.include({ expiresAtMs, bytes: bytes('2') });
        redis.served.level = 9;
        expect(await send(once(operation))).to.deep.equal(first);
      });
  });
});
