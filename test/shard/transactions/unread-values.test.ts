/** Tests that a round loads only the values that its jobs read. */
import { expect } from 'chai';
import { KiB } from '../../../src/runtime/bytes.js';
import type { Transaction, WriteResult } from '../../../src/shard/apply/command.js';
import { Call } from '../../../src/shard/base/call.js';
import type { ReserveRequest } from '../../../src/shard/transactions/calls.js';
import { writeInRound } from '../../../src/shard/transactions/grpc/txn-executor.js';
import { freezeScriptTime, WorldRedis } from '../../resp/support/world-redis.js';
import {
  bytes,
  get,
  increment,
  put,
  remove,
  text,
  transaction,
  write,
} from '../support/command-texts.js';
import { grant, numberKeys, renew, toLeaseId } from '../support/leases.js';
import { keyOn, World } from './world.js';
import { itWithAllCases } from '../../support/cases.js';

const [a, b, c, d] = [keyOn(1), keyOn(2), keyOn(2, 'c'), keyOn(3)];

describe('the old values of a transaction', () => {
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  /** The keys whose values rounds have asked for. */
  let loaded: string[];

  async function runTxn(txn: Transaction): Promise<WriteResult | undefined> {
    const { transactions } = world.leader(1).shard;
    return (await world.resolve(writeInRound(transactions, write(txn), new Call()))).results[0];
  }

  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
    await redis.run(['MSET', a, 10, b, 20, c, 30, d, 40]);
    loaded = [];
    world.link.transmit = (call) => {
      const request = call.request as ReserveRequest;
      if (call.name === 'reserve' && request.withoutValues !== true)
        loaded.push(...request.keys.map(text));
      call.deliver();
    };
  });
  afterEach(() => world.close());

  itWithAllCases('do not count toward the read limit if they are only replaced', async () => {
    const keys = numberKeys(`{${b}}`, 48);
    for (const key of keys) await redis.run(['MSET', a, 1, key, 'v'.repeat(900 * KiB)]);
    await redis.run(['MSET', a, 1, ...keys.flatMap((key) => [key, 'x'])]);
    expect(await world.finalValues(keys)).to.deep.equal(keys.map(() => 'x'));
  });

  it('are loaded only for the Redis commands that read them', async () => {
    const replies = await redis.run(
      `SETEX ${a} 90 x`,
      `SET ${b} y get`,
      ['SET', c, '', 'XX'],
      `SETNX ${d} z`,
    );
    expect(replies).to.deep.equal(['OK', '20', 'OK', 0]);
    expect(loaded).to.deep.equal([b]);
    expect(await world.finalValues([a, b, c, d])).to.deep.equal(['x', 'y', '', '40']);
  });

  it('are loaded for a script that reads the key of another job in its round', async () => {
    const replies = Promise.all([
      redis.submit([`MSETNX ${a} x ${b} x`]),
      redis.submit([['EVAL', `return redis.call('get', '${b}')`, 1, a]]),
    ]);
    expect(await world.resolve(replies)).to.deep.equal([[0], ['20']]);
  });

  it('are loaded only for the operations of a Txn that read them', async () => {
    const exists = { kind: 'exists', key: bytes(a), exists: true } as const;
    const result = await runTxn(transaction([exists], [put(a, 'x'), remove(b), increment(c, 1)]));
    expect(result).to.nested.include({ 'results[1].existed': true, 'results[2].value': 31 });
    expect(loaded.splice(0)).to.deep.equal([c]);
    const equals = { kind: 'value', key: bytes(a), value: bytes('x') } as const;
    const puts = [
      put(c, '', { returnPrevious: true }),
      put(d, '', { condition: { kind: 'absent' } }),
    ];
    await runTxn(transaction([equals], puts, [get(b)]));
    expect(loaded).to.have.members([a, b, c, d]);
  });

  it('include a lease whose revision is compared', async () => {
    const key = keyOn(1, 'lease');
    const granted = world.write(1, grant(key, 9000));
    await world.pass(20);
    const lease = toLeaseId(key, granted.result.results[0]);
    world.write(1, renew(lease));
    const txn = transaction([{ kind: 'revision', ...lease }], [put(b, 'x')]);
    expect(await runTxn(txn)).to.include({ succeeded: true });
  });
});
