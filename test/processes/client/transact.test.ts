/** Tests `transact`, the turns of `update`, and the origin of errors on three real nodes with two shards. */
import { expect } from 'chai';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  connect,
  KvError,
  ReadLevel,
  SessionToken,
  slotOf,
  type KvConnection,
  type TransactionView,
} from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { patientTimers } from '../support/fixture.js';
import { migrate, migrationOf } from '../support/migrating.js';

const timeoutMs = 45_000;
const hourMs = 3_600_000;
const never = new Promise<never>(() => undefined);
const untyped = (value: unknown): never => value as never;

let cluster: TestCluster;
let kv: KvConnection;
let other: KvConnection;

async function catchError(call: Promise<unknown>): Promise<KvError> {
  const error = await call.then(
    () => expect.fail('the call has succeeded'),
    (reason: unknown) => reason,
  );
  if (error instanceof KvError) return error;
  throw error;
}

async function expectRefusal(call: Promise<unknown>, code: string, text = ''): Promise<void> {
  const error = await catchError(call);
  expect(error, error.message).to.include({ code, outcome: 'notApplied' });
  expect(error.message).to.include(text);
}

async function waitUntil(check: () => Promise<boolean>): Promise<void> {
  for (const end = Date.now() + timeoutMs; !(await check()); await sleep(20))
    expect(Date.now(), String(check)).to.be.below(end);
}

describe('optimistic transactions of the client library', function () {
  this.timeout(120_000);
  before(async () => {
    cluster = await startCluster({ nodes: 3, shards: 2, serverOptions: patientTimers });
    kv = connect({ endpoints: cluster.endpoints, timeoutMs });
    other = connect({ endpoints: cluster.endpoints, timeoutMs, batching: false });
  });
  after(async () => {
    kv?.close();
    other?.close();
    await cluster?.close();
  });

  describe('reads and writes', testReadsAndWrites);
  describe('conflicts', testConflicts);
  describe('inconsistent reads', testInconsistentReads);
  describe('expiry and leases', testLifetimes);
  describe('failures', testFailures);
  describe('the turns of update()', testTurns);
  describe('the origin of an error', testErrorOrigin);
});

function testReadsAndWrites(): void {
  it('uses several typed views, sees its own writes, and hides them until the commit', async () => {
    const seats = kv.namespace('seat:').json<{ owner: string }>();
    await kv.put('hold', 'ann');
    const seen = await seats.transact(async (tx) => {
      const before = tx.get('1');
      tx.put('1', { owner: (await tx.in(kv).get('hold')) ?? '' });
      tx.in(kv).delete('hold');
      tx.in(kv.bytes()).put('ticket', Uint8Array.of(255));
      const own = await tx.in(kv).getMany(['seat:1', 'hold']);
      return [await before, await other.get('seat:1'), ...own];
    });
    expect(seen).to.eql([undefined, undefined, '{"owner":"ann"}', undefined]);
    expect(await kv.getMany(['seat:1', 'hold'])).to.eql(['{"owner":"ann"}', undefined]);
    expect(await kv.bytes().get('ticket')).to.eql(Buffer.of(255));
    expect(await kv.transact(() => 7)).to.equal(7);
  });

  it('gives each read its own copy, and writes a value as it was at the put', async () => {
    await kv.put('copied', '[1]');
    await kv.json<number[]>().transact(async (tx) => {
      (await tx.get('copied'))?.push(2);
      (await tx.in(kv.bytes()).get('copied'))?.fill(0);
      const list = (await tx.get('copied')) ?? [];
      tx.put('copy', list);
      list.push(3);
    });
    expect(await kv.getMany(['copied', 'copy'])).to.eql(['[1]', '[1]']);
  });

  it('D1050: reads each key once, and linearizably even with a session token', async () => {
    using session = connect({ endpoints: cluster.endpoints, sessionToken: new SessionToken() });
    const levels: unknown[] = [];
    const get = session.client.get.bind(session.client);
    session.client.get = (request, options) => {
      levels.push(request.level);
      return get(request, options);
    };
    await session.transact(async (tx) => [await tx.getMany(['a', 'a']), await tx.get('a')]);
    expect(levels).to.eql([ReadLevel.LINEARIZABLE]);
  });

  it('D1052: writes nothing if the function leaves work behind, but allows an unused read', async () => {
    let escaped: TransactionView<string> | undefined;
    const forgetful = kv.transact((tx) => {
      escaped = tx;
      tx.put('half', '1');
      const putLate = (): void => tx.put('other half', '1');
      void tx.get('a').then(putLate);
    });
    await expectRefusal(forgetful, 'KV_INVALID', "'other half' after its run had ended");
    expect((await catchError(forgetful)).stack).to.include('putLate');
    expect(await kv.getMany(['half', 'other half'])).to.eql([undefined, undefined]);
    expect(() => escaped?.delete('half')).to.throw(KvError, 'must await');
    await expectRefusal(escaped?.get('a') ?? never, 'KV_INVALID', 'must await');
    await kv.transact((tx) => {
      void tx.get('a');
      tx.put('half', '2');
    });
    expect(await kv.get('half')).to.equal('2');
  });

  it('rejects wrong arguments, and views of another connection', async () => {
    for (const [text, body] of [
      ['own connection', (tx) => tx.in(other)],
      ['own connection', (tx) => tx.in(untyped('seat:'))],
      ['too many arguments', (tx) => Reflect.apply(tx.get.bind(tx), tx, ['a', 'b'])],
      ['must be an array', (tx) => tx.getMany(untyped('a'))],
      ["unknown option 'ttl'", (tx) => tx.put('a', '1', untyped({ ttl: 5 }))],
      ['must be a function', untyped(undefined)],
    ] satisfies [string, (tx: TransactionView<string>) => unknown][])
      await expectRefusal(kv.transact<unknown>(body), 'KV_INVALID', text);
    const stale = kv.transact(() => 1, untyped({ level: 'stale' }));
    await expectRefusal(stale, 'KV_INVALID', "unknown option 'level'");
  });
}

function testConflicts(): void {
  it('D1050: keeps the total of concurrent transfers, which every reader sees', async () => {
    const names = ['ann', 'bob', 'eve', 'joe'];
    const sum = (values: readonly (number | undefined)[]): number =>
      values.reduce<number>((total, value = 0) => total + value, 0);
    const calls = Array.from({ length: 40 }, (_, n) =>
      (n % 2 === 0 ? kv : other).json<number>().transact(async (tx) => {
        if (n % 5 === 0) return sum(await tx.getMany(names));
        for (const [name = '', delta] of [
          [names[n % 4], -n],
          [names[(n + 1) % 4], n],
          ['transfers', 1],
        ] as const)
          tx.put(name, ((await tx.get(name)) ?? 0) + delta);
        return 0;
      }),
    );
    expect(new Set(await Promise.all(calls))).to.eql(new Set([0]));
    expect(sum(await kv.json<number>().getMany(names))).to.equal(0);
    expect(await kv.get('transfers')).to.equal('32');
  });

  it('D1050: runs again if a key that it has only read is created, changed by Redis or deleted', async () => {
    const changes = [
      () => other.put('watched', 'a'),
      () => other.redis('APPEND', 'watched', 'b'),
      () => other.redis('EXPIRE', 'watched', 3600),
      () => other.delete('watched'),
    ];
    const seen: unknown[] = [];
    await kv.transact(async (tx) => {
      seen.push(await tx.get('watched'));
      await changes.shift()?.();
      tx.put('runs', String(seen.length));
    });
    expect(seen).to.eql([undefined, 'a', 'ab', 'ab', undefined]);
    expect(await kv.get('runs')).to.equal('5');
  });

  it('commits if a missing key has come and gone, and a key has moved to another shard', async () => {
    await kv.put('moved', 'a');
    await kv.transact(async (tx) => {
      tx.put('moved', (await tx.getMany(['moved', 'passing'])).join('+'));
      await other.put('passing', 'x');
      await other.delete('passing');
      const slot = slotOf(Buffer.from('moved'));
      const { slots } = await kv.client.topology();
      const source = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
      const id = await migrate(kv.client, { source, target: 3 - source, first: slot, last: slot });
      await waitUntil(async () => (await migrationOf(kv.client, id)).endedMs > 0);
    });
    expect(await kv.get('moved')).to.equal('a+');
  });

  it('gives up after attemptsMax runs, or at its deadline', async () => {
    const lose = async (tx: TransactionView<string>): Promise<void> => {
      await tx.get('busy');
      await other.increment('busy');
      tx.put('busy', 'lost');
    };
    await expectRefusal(kv.transact(lose, { attemptsMax: 3 }), 'KV_OVERLOADED', "'busy'");
    expect(await kv.get('busy')).to.equal('3');
    const { code } = await catchError(kv.transact(lose, { timeoutMs: 300 }));
    expect(code).to.equal('KV_DEADLINE');
  });
}

function testInconsistentReads(): void {
  /** Calls `onTorn` in the first run, which reads two keys from different states. The result is that of the second. */
  async function tear(onTorn: (tx: TransactionView<string>) => unknown): Promise<unknown> {
    await kv.txn().put('left', 'old').put('right', 'old').commit();
    return kv.transact(async (tx) => {
      const left = await tx.get('left');
      if (left === 'old') await other.txn().put('left', 'new').put('right', 'new').commit();
      return left === (await tx.get('right')) ? left : onTorn(tx);
    });
  }
  async function loopForEver(tx: TransactionView<string>): Promise<void> {
    while ((await tx.get('left')) !== (await tx.get('right')));
  }

  for (const [what, onTorn] of Object.entries<(tx: TransactionView<string>) => unknown>({
    result: () => 'torn',
    exception: () => expect.fail('torn'),
    'failed read': (tx) => tx.get(''),
    'refused write': (tx) => tx.put('', 'torn'),
    hang: () => never,
    'endless loop': loopForEver,
  }))
    it(`D1051: hides the ${what} that they cause`, async () => {
      expect(await tear(onTorn)).to.equal('new');
    });

  it('passes on an exception from consistent reads, and writes nothing', async () => {
    const reason = new RangeError('sold out');
    const call = kv.transact(async (tx) => {
      tx.put('aborted', (await tx.getMany(['left', 'right'])).join());
      throw reason;
    });
    expect(await call.catch((error: unknown) => error)).to.equal(reason);
    expect(await kv.get('aborted')).to.equal(undefined);
  });
}

function testLifetimes(): void {
  const readExpiry = async (key: string) => (await kv.entry(key))?.expiresAtMs;

  it('keeps an expiry or a lease only on request, also of a key that it has not read', async () => {
    await using lease = await kv.lease({ ttlMs: hourMs });
    await kv.transact((tx) => {
      for (const key of ['kept', 'cleared']) tx.put(key, 'a', { ttlMs: hourMs });
      tx.put('leased', 'a', { lease: lease.id });
    });
    const expiresAtMs = await readExpiry('kept');
    await kv.transact((tx) => {
      for (const key of ['kept', 'leased', 'fresh'])
        tx.put(key, 'b', { keepExpiry: true, ttlMs: 2 * hourMs });
      for (const key of ['kept', 'fresh']) tx.put(key, 'c', { keepExpiry: true });
      tx.put('cleared', 'b');
    });
    expect(await kv.entry('kept')).to.include({ value: 'c', expiresAtMs });
    expect(await readExpiry('fresh')).to.be.closeTo(Date.now() + 2 * hourMs, hourMs / 2);
    expect(await readExpiry('cleared')).to.equal(undefined);
    expect((await kv.entry('leased'))?.lease?.revision).to.equal(lease.id.revision);
  });

  it('D886: does not make a key permanent that expires between the read and the commit', async () => {
    let ttlMs = 100;
    let wasSeen = false;
    // A slow machine can miss a short-lived key, so the TTL doubles until a run has seen it.
    const outliveKey = async (tx: TransactionView<string>): Promise<void> => {
      if ((await tx.get('expiring')) !== undefined) wasSeen = true;
      if (!wasSeen) throw new RangeError('the key was missed');
      await waitUntil(async () => (await other.get('expiring')) === undefined);
      tx.put('expiring', 'b', { keepExpiry: true });
    };
    let error: unknown;
    do {
      await kv.put('expiring', 'a', { ttlMs: (ttlMs *= 2) });
      error = await kv.transact(outliveKey).catch((reason: unknown) => reason);
    } while (error instanceof RangeError);
    expect(error).to.include({ code: 'KV_EXPIRED', outcome: 'notApplied' });
    expect(await kv.get('expiring')).to.equal(undefined);
  });
}

function testFailures(): void {
  it('D1053: retries a conflict under a lock, but not the loss of the lock', async () => {
    await using lock = await kv.namespace('jobs/').lock('a', { ttlMs: hourMs });
    let runs = 0;
    const count = async (tx: TransactionView<string>): Promise<void> => {
      await tx.get('done');
      if (++runs === 1) await other.put('jobs/done', 'other');
      if (runs === 3) await other.client.delete({ key: lock.guard.key });
      tx.put('done', String(runs));
    };
    await lock.transact(count);
    await expectRefusal(
      lock.transact(count, { attemptsMax: 3 }),
      'KV_LEASE_GONE',
      'no longer held',
    );
    expect([runs, await kv.get('jobs/done'), lock.signal.aborted]).to.eql([3, '2', true]);
    const read = lock.transact((tx) => tx.get('done'));
    await expectRefusal(read, 'KV_LEASE_GONE');
  });

  it('D1053: does not run again after a lost lease or an unknown outcome', async () => {
    const lease = await kv.lease();
    await lease.revoke();
    let runs = 0;
    const orphan = kv.transact((tx) => tx.put('orphan', String(++runs), { lease: lease.id }));
    await expectRefusal(orphan, 'KV_LEASE_GONE', "'orphan'");

    const proxy = await cluster.proxy();
    using sender = connect({ endpoints: cluster.endpoints, addressMap: proxy.addressMap });
    await proxy.dropReply('doubtful');
    const stop = new AbortController();
    const options = { signal: stop.signal, timeoutMs };
    const error = catchError(sender.transact((tx) => tx.put('doubtful', String(++runs)), options));
    await waitUntil(async () => (await kv.get('doubtful')) !== undefined);
    stop.abort();
    expect([(await error).outcome, runs]).to.eql(['unknown', 2]);
  });

  it('D1052: does not commit after a failed read, even if the function catches the error', async () => {
    await kv.redis('HSET', 'hash', 'a', '1');
    const call = kv.transact(async (tx) => {
      tx.put('unchecked', await tx.get('hash').then(String, () => 'no string'));
    });
    await expectRefusal(call, 'KV_WRONG_TYPE', "'hash'");
    expect(await kv.get('unchecked')).to.equal(undefined);
  });

  it('abandons a function that hangs at the deadline or the signal', async () => {
    const hang = kv.transact(() => never, { timeoutMs: 20 });
    await expectRefusal(hang, 'KV_DEADLINE', 'has not returned');
    const stop = new AbortController();
    const cancelled = kv.transact(() => (stop.abort(), never), { signal: stop.signal });
    await expectRefusal(cancelled, 'KV_CANCELLED');
  });

  it('fails without effect beyond the limits of a transaction', async () => {
    for (const [count, value] of [
      [10_001, ''],
      [3, 'x'.repeat(2 ** 21)],
    ] as const) {
      const call = kv.transact((tx) => {
        for (let n = 0; n < count; n++) tx.put(`large/${n}`, value);
      });
      await expectRefusal(call, 'KV_TOO_LARGE', "keys 'large/0', ");
    }
    expect(await kv.count({ prefix: 'large/' })).to.equal(0);
  });
}

function testTurns(): void {
  it('loses no update of one key, through any view', async () => {
    const calls = Array.from({ length: 30 }, (_, n) =>
      n % 2 === 0
        ? kv.json<number>().update('turn:a', (old = 0) => old + 1)
        : kv.namespace('turn:').update('a', (old) => String(Number(old ?? 0) + 1)),
    );
    expect(new Set((await Promise.all(calls)).map(Number)).size).to.equal(30);
    expect(await kv.get('turn:a')).to.equal('30');
  });

  it('lets a callback update its own key', async () => {
    const value = await kv.update('nested', async (old) => {
      if (old === undefined) await kv.update('nested', () => 'inner');
      return `${old} outer`;
    });
    expect(value).to.equal('inner outer');
  });
}

function testErrorOrigin(): void {
  it('names the calling function and the key', async () => {
    await kv.put('origin:text', 'text');
    await kv.redis('HSET', 'origin:hash', 'a', '1');
    for (const connection of [kv, other]) {
      const view = connection.namespace('origin:');
      for (const call of [
        () => view.get('hash'),
        () => view.entry('hash'),
        () => view.getMany(['missing', 'hash']),
        () => view.json().get('text'),
        () => view.increment('text'),
        () => view.put('text', '', { lease: 'gone@1' }),
        () => view.update('hash', () => ''),
        () => view.json().update('text', () => ''),
        () => view.update('text', () => '', { lease: 'gone@1' }),
        () => view.txn().put('fine', '').increment('text').commit(),
        () => view.transact((tx) => tx.put('text', '', { lease: 'gone@1' })),
        () => connection.redis('LPUSH', 'origin:hash', 'x'),
      ]) {
        const handleRequest = async (): Promise<void> => void (await call());
        const { stack, message, fields } = await catchError(handleRequest());
        expect(stack, String(call)).to.include('handleRequest');
        expect(fields.key, String(call)).to.match(/^origin:(text|hash)$/);
        expect(message.split(`key '${fields.key}'`), message).to.have.length(2);
      }
    }
  });

  it('names the function that reads in a transaction, and the caller of the low-level client', async () => {
    async function readHash(tx: TransactionView<string>): Promise<void> {
      await tx.get('origin:hash');
    }
    expect((await catchError(kv.transact(readHash))).stack).to.include('readHash');
    const undecodable = kv.json().transact((tx) => tx.get('origin:text'));
    expect((await catchError(undecodable)).fields.key).to.equal('origin:text');
    const key = Buffer.of(97, 0, 255);
    await kv.client.put({ key, value: key });
    const count = async (): Promise<void> => void (await kv.client.increment({ key }));
    const { stack, fields } = await catchError(count());
    expect([stack?.includes('async count'), fields.key]).to.eql([true, 'a\\x00\\xff']);
  });
}
