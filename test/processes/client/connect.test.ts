/** Tests `connect()`, the argument checks of `QuorateClient` and the programs in docs/examples/ on one real cluster. */
import { expect } from 'chai';
import { execFile } from 'node:child_process';
import { existsSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';
import { connect, KvError, SessionToken, type KvConnection } from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { QuorateCommand } from '../support/quorate-command.js';

/** Passes a value that only plain JavaScript could pass. */
const untyped = (value: unknown): never => value as never;

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

/** Expects the call to throw or reject with a KvError that has this code and mentions `text`. */
async function expectError(call: () => unknown, code: string, text = ''): Promise<KvError> {
  try {
    await call();
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    expect(error.code, `${String(call)}: ${error.message}`).to.equal(code);
    expect(error.message, String(call)).to.include(text);
    return error;
  }
  return expect.fail(`${String(call)} did not fail`);
}

let cluster: TestCluster;
let kv: KvConnection;

describe('the client library on a real cluster', () => {
  before(async () => {
    cluster = await startCluster({ nodes: 3, shards: 2 });
    kv = connect({ endpoints: cluster.endpoints });
  });
  after(async () => {
    kv?.close();
    await cluster?.close();
  });

  describe('storing values through connect()', testValues);
  describe('expiry and conditions', testConditions);
  describe('update() (read-modify-write with retries)', testUpdate);
  describe('list()', testList);
  describe('txn()', testTransactions);
  describe('redis()', testRedis);
  describe('errors of redis()', testRedisErrors);
  describe('connections', testConnections);
  describe('invalid input to connect()', testInvalidInput);
  describe('QuorateClient', testLowLevelClient);
  describe('docs/examples', testExamples);
});

function testValues(): void {
  it('stores, reads and deletes strings', async () => {
    expect(await kv.get('text')).to.equal(undefined);
    expect(await kv.entry('text')).to.equal(undefined);
    for (const value of ['', '\uFEFFgrüße 🌍']) {
      const { applied, revision } = await kv.put('text', value);
      expect(applied).to.equal(true);
      expect(await kv.get('text')).to.equal(value);
      expect(await kv.entry('text')).to.eql({ value, revision, expiresAtMs: undefined });
    }
    expect([await kv.delete('text'), await kv.delete('text')]).to.eql([true, false]);
    expect(await kv.get('text')).to.equal(undefined);
  });

  it('stores JSON, including falsy values', async () => {
    for (const value of [{ a: [1, 'é'] }, null, 0, false, '']) {
      await kv.json().put('json', value);
      expect(await kv.json().get('json')).to.eql(value);
      expect(await kv.get('json')).to.equal(JSON.stringify(value));
    }
  });

  it('stores the bytes that the buffer held at the call', async () => {
    const buffer = Uint8Array.of(9, 0, 255, 9);
    const written = kv.bytes().put('bytes', buffer.subarray(1, 3));
    buffer.fill(1);
    await written;
    expect([...((await kv.bytes().get('bytes')) ?? [])]).to.eql([0, 255]);
  });

  it('nests namespaces, and keeps the value type', async () => {
    await kv.namespace('outer:').json().namespace('inner:').put('key', [1]);
    expect(await kv.get('outer:inner:key')).to.equal('[1]');
    expect(await kv.namespace('outer:').get('key')).to.equal(undefined);
  });

  it('returns the values of getMany in the order of the keys', async () => {
    const store = kv.namespace('many:');
    const keys = Array.from({ length: 40 }, (_, index) => String(index));
    await Promise.all(keys.map((key) => store.put(key, key)));
    expect(await store.getMany([...keys, 'absent', '3'])).to.eql([...keys, undefined, '3']);
    expect(await store.getMany([])).to.eql([]);
  });

  it('increments by 1 or by a delta, and returns the sum', async () => {
    const sums = [await kv.increment('n'), await kv.increment('n', -5), await kv.increment('n', 0)];
    expect(sums).to.eql([1, -4, -4]);
    await kv.put('n', 'text');
    await expectError(() => kv.increment('n'), 'KV_NOT_INTEGER');
  });

  it('names the key whose value is not valid UTF-8 or JSON', async () => {
    const store = kv.namespace('bad:');
    await store.bytes().put('utf8', Uint8Array.of(0xff));
    await store.put('json', '{');
    for (const [view, key, problem] of [
      [store, 'utf8', "'bad:utf8' is not valid UTF-8"],
      [store.json(), 'json', "'bad:json' is not valid JSON"],
    ] as const) {
      await expectError(() => view.get(key), 'KV_WRONG_TYPE', problem);
      await expectError(() => view.entry(key), 'KV_WRONG_TYPE', problem);
      await expectError(() => view.getMany([key]), 'KV_WRONG_TYPE', problem);
      await expectError(() => view.list({ prefix: key }).next(), 'KV_WRONG_TYPE', problem);
    }
    await kv.client.put({ key: Buffer.from('bad:key\xff', 'latin1'), value: Buffer.from('1') });
    await expectError(() => store.list({ prefix: 'key' }).next(), 'KV_WRONG_TYPE', '6b6579ff');
  });
}

function testConditions(): void {
  it("reports a key's expiry time, and clears the expiry on a put without ttlMs", async () => {
    await kv.put('ttl', '1', { ttlMs: 600_000 });
    await kv.increment('ttl-counter', 1, { ttlMs: 600_000 });
    for (const key of ['ttl', 'ttl-counter'])
      expect((await kv.entry(key))?.expiresAtMs).to.be.closeTo(Date.now() + 600_000, 30_000);
    await kv.put('ttl', '2');
    expect(await kv.entry('ttl')).to.include({ value: '2', expiresAtMs: undefined });
  });

  it('expires a key after ttlMs', async () => {
    expect(await kv.put('brief', '1', { ttlMs: 50 })).to.include({ applied: true });
    const deadline = Date.now() + 10_000;
    while ((await kv.get('brief')) !== undefined && Date.now() < deadline) await sleep(20);
    expect(await kv.get('brief')).to.equal(undefined);
  });

  it('applies a write only if ifAbsent or ifRevision holds', async () => {
    const { applied, revision } = await kv.put('cas', '1', { ifAbsent: true });
    expect(applied).to.equal(true);
    for (const condition of [{ ifAbsent: true }, { ifRevision: 0 }, { ifRevision: revision + 1 }])
      expect(await kv.put('cas', '2', condition)).to.eql({ applied: false, revision });
    expect(await kv.get('cas')).to.equal('1');
    const swapped = await kv.put('cas', '3', { ifRevision: revision });
    expect(swapped.applied).to.equal(true);
    expect(await kv.delete('cas', { ifRevision: revision })).to.equal(false);
    expect(await kv.delete('cas', { ifRevision: swapped.revision })).to.equal(true);
  });
}

function testUpdate(): void {
  it('loses no update among concurrent clients', async () => {
    const other = connect({ endpoints: cluster.endpoints, batching: false });
    try {
      const sums = await Promise.all(
        Array.from({ length: 16 }, (_, index) =>
          (index % 2 === 0 ? kv : other).json<number>().update('sum', (old = 0) => old + 1),
        ),
      );
      expect(sums).to.have.members(Array.from({ length: 16 }, (_, index) => index + 1));
      expect(await kv.get('sum')).to.equal('16');
    } finally {
      other.close();
    }
  });

  it('keeps the exact expiry unless ttlMs is given', async () => {
    await kv.put('lease', 'a', { ttlMs: 600_000 });
    const { expiresAtMs } = (await kv.entry('lease')) ?? expect.fail('the key is missing');
    for (let n = 0; n < 10; n++) await kv.update('lease', (old) => `${old}b`);
    expect(await kv.entry('lease')).to.include({ value: 'abbbbbbbbbb', expiresAtMs });
    await kv.update('lease', () => 'c', { ttlMs: 900_000 });
    expect((await kv.entry('lease'))?.expiresAtMs).to.be.closeTo(Date.now() + 900_000, 30_000);
  });

  it('D886: does not make a key permanent that expires or is deleted during the call', async () => {
    await kv.put('deleted', 'a', { ttlMs: 600_000 });
    await kv.update('deleted', async (old) => {
      if (old !== undefined) await kv.delete('deleted');
      return 'b';
    });
    expect((await kv.entry('deleted'))?.expiresAtMs).to.be.closeTo(Date.now() + 600_000, 60_000);

    // A slow machine can miss a short-lived key, so the TTL doubles until the update has seen it.
    let wasSeen = false;
    const outliveKey = async (old: string | undefined): Promise<string> => {
      wasSeen ||= old !== undefined;
      if (!wasSeen) throw new RangeError('the key was missed');
      while ((await kv.get('expiring')) !== undefined) await sleep(20);
      return 'b';
    };
    for (let ttlMs = 200; ; ttlMs *= 2) {
      await kv.put('expiring', 'a', { ttlMs });
      const error = await kv.update('expiring', outliveKey).catch((reason: unknown) => reason);
      if (error instanceof RangeError) continue;
      expect(error).to.include({ code: 'KV_EXPIRED', outcome: 'notApplied' });
      break;
    }
    expect(await kv.get('expiring')).to.equal(undefined);
  });

  it('keeps an expiry in transactions within and across slots, and needs a TTL for that', async () => {
    const key = Buffer.from('kept');
    await kv.put('kept', 'a', { ttlMs: 600_000 });
    const { expiresAtMs } = (await kv.entry('kept')) ?? expect.fail('the key is missing');
    const put = { key, value: key, ttlMs: 5, keepExpiry: true };
    for (const other of ['{kept}near', 'far']) {
      await kv.client.txn({ then: [{ put }, { put: { key: Buffer.from(other), value: key } }] });
      expect(await kv.entry('kept')).to.include({ value: 'kept', expiresAtMs });
    }
    await expectError(() => kv.client.put({ ...put, ttlMs: 0 }), 'KV_INVALID', 'needs ttl_ms');
  });

  it('fails once it has hit as many write conflicts as the attemptsMax option allows', async () => {
    let attempts = 0;
    const conflict = (): Promise<string> => kv.increment('busy').then(() => `lost ${++attempts}`);
    const update = (): Promise<string> => kv.update('busy', conflict, { attemptsMax: 3 });
    expect((await expectError(update, 'KV_OVERLOADED', "'busy'")).outcome).to.equal('notApplied');
    expect([attempts, await kv.get('busy')]).to.eql([3, '3']);
  });

  it('writes nothing if the callback throws', async () => {
    const reason = new Error('abort');
    const update = kv.update('aborted', () => Promise.reject(reason));
    expect(await update.catch((error: unknown) => error)).to.equal(reason);
    expect(await kv.get('aborted')).to.equal(undefined);
  });
}

function testList(): void {
  const keys = Array.from({ length: 60 }, (_, index) => `k${index}`);
  const value = 'x'.repeat(50_000);
  const listKeys = async (options = {}): Promise<string[]> =>
    (await collect(kv.namespace('lïst:').list(options))).map(({ key }) => key);
  before(async () => {
    await Promise.all([...keys.map((key) => kv.put(`lïst:${key}`, value)), kv.put('lïst', '')]);
    await kv.redis('SADD', 'lïst:collection', 'member');
  });

  it('returns each entry of the namespace once, over several pages', async () => {
    const pages = await collect(kv.client.scan({ prefix: 'lïst:' }));
    expect(pages.filter(({ kvs = [] }) => kvs.length > 0).length).to.be.above(2);
    const entries = await collect(kv.namespace('lïst:').list());
    expect(entries.map(({ key }) => key)).to.have.members(keys);
    expect(entries.every((entry) => entry.value === value && entry.revision > 0)).to.equal(true);
  });

  it('filters by the prefix option, stops at limit, and resumes behind the key given as after', async () => {
    const all = await listKeys();
    expect(await listKeys({ prefix: 'k1' })).to.eql(all.filter((key) => key.startsWith('k1')));
    expect(await listKeys({ limit: 45 })).to.eql(all.slice(0, 45));
    expect(await listKeys({ after: all[44] })).to.eql(all.slice(45));
  });

  it('lists in key order with sorted, reverse, start or end, and resumes with after', async () => {
    const sorted = keys.toSorted();
    expect(await listKeys({ sorted: true })).to.eql(sorted);
    expect(await listKeys({ sorted: true, after: 'k57' })).to.eql([
      'k58',
      'k59',
      'k6',
      'k7',
      'k8',
      'k9',
    ]);
    expect(await listKeys({ reverse: true, after: 'k2', limit: 2 })).to.eql(['k19', 'k18']);
    expect(await listKeys({ prefix: 'k1', start: 'k18', end: 'k5' })).to.eql(['k18', 'k19']);
    expect(await listKeys({ end: 'k10' })).to.eql(['k0', 'k1']);
    expect(await collect(kv.list({ end: '' }))).to.eql([]);
    await expectError(
      () => listKeys({ sorted: true, level: 'stale' }),
      'KV_INVALID',
      'linearizable',
    );
    await expectError(() => listKeys({ sorted: false, reverse: true }), 'KV_INVALID', 'sorted');
  });

  it('has the order of quorate kv scan --sorted, whose client can include collections', async () => {
    const cli = new QuorateCommand(cluster.endpoints);
    const scan = 'kv scan --keys-only --prefix lïst:';
    await cli.expect(
      `${scan} --sorted --limit 3`,
      0,
      /k0 .*\n.*k1 .*\n.*k10 .*\n3 keys\nmore keys/,
    );
    await cli.expect(
      `${scan} --reverse --start lïst:k7 --end lïst:k9`,
      0,
      /k8 .*\n.*k7 .*\n2 keys\n$/,
    );
    await cli.expect(`${scan} --sorted --slot 1`, 2, /omit --slot/);
    const [page] = await collect(kv.client.range({ prefix: 'lïst:', limit: 1, collections: true }));
    expect(page?.kvs?.map(({ type }) => type)).to.eql(['set']);
  });

  it('returns keys of the same hash slot in sorted order', async () => {
    const store = kv.namespace('{sorted}');
    await store.txn().put('b', '').put('c', '').put('a', '').commit();
    expect((await collect(store.list())).map(({ key }) => key)).to.eql(['a', 'b', 'c']);
  });
}

function testTransactions(): void {
  it('applies all writes if the checks hold, and none otherwise', async () => {
    const store = kv.namespace('{txn}');
    const { revision } = await store.put('x', '1');
    const txn = store.txn().check('x', revision).check('y', 0);
    txn.put('y', '2', { ttlMs: 600_000 }).increment('n').delete('x');
    const committed = await txn.commit();
    expect(committed.succeeded).to.equal(true);
    const entry = await store.entry('y');
    expect(entry?.revision).to.equal(committed.revision);
    expect(entry?.expiresAtMs).to.be.a('number');
    expect(await txn.commit()).to.eql({ succeeded: false, revision: 0, revisions: new Map() });
    expect(await store.getMany(['x', 'y', 'n'])).to.eql([undefined, '2', '1']);
  });

  it('writes nothing if an increment fails, even in another slot', async () => {
    await kv.put('{a}text', 'text');
    const begin = (): ReturnType<typeof kv.txn> => kv.txn().put('{a}new', '1');
    await expectError(() => begin().increment('{a}text').commit(), 'KV_NOT_INTEGER');
    await expectError(
      () => kv.txn().put('{b}new', '1').increment('{a}text').commit(),
      'KV_NOT_INTEGER',
    );
    await expectError(() => kv.txn().commit(), 'KV_INVALID', 'at least one');
    expect(await kv.getMany(['{a}new', '{b}new'])).to.eql([undefined, undefined]);
  });
}

function testRedis(): void {
  it('decodes integers, strings, nulls, arrays, hashes and scores', async () => {
    expect(await kv.redis('HSET', 'h', 'a', 1, 'b', 'é\r\n')).to.equal(2);
    expect(await kv.redis('HGETALL', 'h')).to.eql({ a: '1', b: 'é\r\n' });
    expect(await kv.redis('hmget', 'h', 'a', 'absent')).to.eql(['1', null]);
    expect(await kv.redis('SET', 'plain', 'v')).to.equal('OK');
    expect(await kv.get('plain')).to.equal('v');
    expect(await kv.redis('GET', 'absent')).to.equal(null);
    await kv.redis('ZADD', 'z', 1.5, 'a', '-inf', 'b');
    expect(await kv.redis('ZMSCORE', 'z', 'a', 'b')).to.eql([1.5, -Infinity]);
    expect(await kv.redis('HINCRBY', 'h', 'big', 2n ** 60n)).to.equal(2n ** 60n);
    expect(await kv.redis('BLPOP', 'empty', 0)).to.equal(null);
  });

  it('routes commands whose first argument is not a key', async () => {
    await kv.redis('SADD', 'set', 'a');
    expect(await kv.redis('SMEMBERS', 'set')).to.eql(['a']);
    expect(await kv.redis('SINTERCARD', 1, 'set')).to.equal(1);
    expect(await kv.redis('EVAL', "return redis.call('SCARD', KEYS[1])", 1, 'set')).to.equal(1);
  });

  it('returns binary replies only from redisBytes', async () => {
    await kv.redis('RPUSH', 'binary', Uint8Array.of(0xff));
    await expectError(() => kv.redis('LINDEX', 'binary', 0), 'KV_WRONG_TYPE', "'binary'");
    expect(await kv.redisBytes('LRANGE', 'binary', 0, -1)).to.eql([Buffer.of(0xff)]);
  });
}

function testRedisErrors(): void {
  it('throws an exception when a Redis command returns an error reply', async () => {
    await kv.redis('HSET', 'hash', 'a', 'text');
    await expectError(() => kv.redis('LPUSH', 'hash', 'x'), 'KV_WRONG_TYPE', 'WRONGTYPE');
    await expectError(() => kv.redis('HINCRBY', 'hash', 'a', 1), 'KV_INVALID', 'not an integer');
    await expectError(() => kv.get('hash'), 'KV_WRONG_TYPE');
    await expectError(() => kv.getMany(['absent', 'hash']), 'KV_WRONG_TYPE', "key 'hash'");
  });

  it('reports commands that a node cannot execute over gRPC', async () => {
    await expectError(() => kv.redis('NOSUCH', 'a'), 'KV_UNIMPLEMENTED', 'nosuch');
    await expectError(() => kv.redis('KEYS', '*'), 'KV_UNIMPLEMENTED', 'keys');
  });

  const invalidCommands: readonly (readonly [string, string, ...string[]])[] = [
    ['wrong number of arguments', 'HGET', 'hash'],
    ['wrong number of arguments', 'HSET', 'hash', 'a', '1', 'b'],
    ['wrong number of arguments', 'GET', 'a', 'b'],
    ['wrong number of arguments', 'SET', 'a'],
    ['no key', 'GET'],
    ['no key', 'PING'],
    ['no key', 'PUBLISH', 'channel', 'text'],
    ['slot', 'MSET', '{a}m', '1', '{b}m', '2'],
    ['slot', 'DEL', '{a}m', '{b}m'],
  ];
  for (const [text, name, ...args] of invalidCommands)
    it(`rejects ${name} ${args.join(' ')}`.trim(), async () => {
      const { outcome } = await expectError(() => kv.redis(name, ...args), 'KV_INVALID', text);
      expect(outcome).to.equal('notApplied');
    });
}

function testConnections(): void {
  it("read another connection's write at every consistency level except stale, given that connection's session token", async () => {
    const sessionToken = new SessionToken();
    await kv.put('session', '1', { sessionToken });
    expect(sessionToken.toString()).not.to.equal(new SessionToken().toString());
    const reader = connect({
      endpoints: cluster.endpoints.join(', '),
      sessionToken: SessionToken.parse(sessionToken.toString()),
    });
    try {
      for (const level of [undefined, 'linearizable', 'lease', 'at-least'] as const)
        expect(await reader.get('session', { level })).to.equal('1');
      const stale = await reader.get('session', { level: 'stale', maxStalenessMs: 1000 });
      expect(stale).to.be.oneOf(['1', undefined]);
    } finally {
      reader.close();
    }
  });

  it('cancel operations after an abort signal or after being disposed', async () => {
    await expectError(() => kv.put('c', '1', { signal: AbortSignal.abort() }), 'KV_CANCELLED');
    const other = connect({ endpoints: cluster.endpoints });
    const view = other.namespace('c');
    expect(await view.get('')).to.equal(undefined);
    await other[Symbol.asyncDispose]();
    await expectError(() => view.get(''), 'KV_CANCELLED');
    await expectError(() => view.list().next(), 'KV_CANCELLED');
    await expectError(() => other.redis('GET', 'c'), 'KV_CANCELLED');
  });
}

function testInvalidInput(): void {
  it('rejects unknown options, and stores nothing', async () => {
    const options = untyped({ ttl: 5 });
    for (const call of [
      () => connect(options),
      () => kv.put('never', '1', options),
      () => kv.get('never', options),
      () => kv.entry('never', options),
      () => kv.getMany(['never'], options),
      () => kv.delete('never', options),
      () => kv.increment('never', 1, options),
      () => kv.update('never', () => '1', options),
      () => kv.list(options).next(),
      () => kv.txn().put('never', '1', options),
      () => kv.txn().put('never', '1').commit(options),
    ])
      await expectError(call, 'KV_INVALID', "unknown option 'ttl'");
    expect(await kv.get('never')).to.equal(undefined);
  });

  it('rejects arguments of the wrong type, and stores nothing', async () => {
    for (const [text, call] of [
      ['plain object', () => connect(untyped('127.0.0.1:7400'))],
      ['host:port', () => connect({ endpoints: 'localhost:' })],
      ['key must be a string', () => kv.get(untyped(7))],
      ['surrogate', () => kv.put('\uD800', '1')],
      ['key', () => kv.put('', '1')],
      ['keys must be an array', () => kv.getMany(untyped('never'))],
      ["'never' must be a string", () => kv.put('never', untyped({}))],
      ["'never' must be a Uint8Array", () => kv.bytes().put('never', untyped('1'))],
      ["'never' cannot be written as JSON", () => kv.json().put('never', undefined)],
      ["'never' cannot be written as JSON", () => kv.json().put('never', 1n)],
      ['ttlMs must be', () => kv.put('never', '1', { ttlMs: 0 })],
      ['ttlMs must be', () => kv.put('never', '1', { ttlMs: untyped('5') })],
      ['plain object', () => kv.put('never', '1', untyped('EX'))],
      ['exclude', () => kv.put('never', '1', { ifAbsent: true, ifRevision: 1 })],
      ['plain object', () => kv.delete('never', untyped('other'))],
      ['delta must be', () => kv.increment('never', 0.5)],
      ['function', () => kv.update('never', untyped('1'))],
      ['plain object', () => kv.list(untyped('user:')).next()],
      ['prefix must be', () => kv.namespace(untyped(undefined))],
      ['too many arguments', () => kv.json(untyped('never'))],
      ['revision must be', () => kv.txn().check('never', untyped(undefined))],
      ['level must be', () => kv.get('never', { level: untyped('STALE') })],
      ['needs a session', () => kv.get('never', { level: 'at-least' })],
      ['maxStalenessMs applies', () => kv.get('never', { maxStalenessMs: 5 })],
      ['each argument', () => kv.redis('SET', 'never', untyped(undefined))],
      ['command name', () => kv.redis(untyped(['GET', 'never']))],
    ] as const)
      await expectError(call, 'KV_INVALID', text);
    expect(await kv.get('never')).to.equal(undefined);
  });
}

function testLowLevelClient(): void {
  it('scans by a string prefix', async () => {
    await Promise.all(['scan:1', 'scan:2', 'scanner'].map((key) => kv.put(key, '')));
    const pages = await collect(kv.client.scan({ prefix: 'scan:' }));
    const keys = pages.flatMap(({ kvs = [] }) => kvs.map(({ key }) => Buffer.from(key).toString()));
    expect(keys).to.have.members(['scan:1', 'scan:2']);
  });

  it('shows the correct call syntax in its error when get or scan is given a string instead of a request object', async () => {
    await expectError(() => kv.client.scan(untyped('scan:')).next(), 'KV_INVALID', 'scan({ prefix');
    await expectError(() => kv.client.get(untyped('a')), 'KV_INVALID', 'get({ key');
  });

  it('increments by 1 without a delta', async () => {
    expect((await kv.client.increment({ key: Buffer.from('low') })).value).to.equal(1);
  });

  it('rejects an authentication token in place of a session token', async () => {
    const options = { token: untyped('secret') };
    const get = (): unknown => kv.client.get({ key: Buffer.from('low') }, options);
    expect((await expectError(get, 'KV_INVALID', 'authToken')).message).not.to.include('secret');
  });

  it('exports the proto files', () => {
    const path = createRequire(import.meta.url).resolve('quorate/proto/quorate/v1/kv.proto');
    expect(existsSync(path)).to.equal(true);
  });
}

function testExamples(): void {
  const directory = join(projectRoot, 'docs/examples');
  const outputs: Readonly<Record<string, string>> = {
    'basics.mjs': 'hello\nvisits: 1\n7 {"name":"Ann","logins":1}\n{"sky":"blue"}\n',
    'low-level.mjs': 'owner: ann\nowner: ann\nKV_NOT_INTEGER notApplied\n',
    'transfer.mjs': 'ann: 40, bob: 60\n',
  };
  const programs = readdirSync(directory).filter((name) => name.endsWith('.mjs'));
  for (const name of new Set([...Object.keys(outputs), ...programs]))
    it(`runs ${name}`, async () => {
      const printed = await promisify(execFile)(process.execPath, [join(directory, name)], {
        env: { QUORATE_ENDPOINTS: cluster.endpoints.join(',') },
        timeout: 25_000,
      });
      expect(printed).to.eql({ stdout: outputs[name], stderr: '' });
    });
}
