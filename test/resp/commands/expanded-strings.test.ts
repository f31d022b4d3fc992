import { expect } from 'chai';
import fc from 'fast-check';
import { MiB } from '../../../src/runtime/bytes.js';
import type { KeyValue, Write } from '../../../src/shard/apply/command.js';
import { decodeValue, type StoredValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { Call } from '../../../src/shard/base/call.js';
import type { ScanPage } from '../../../src/shard/reads/shard-scans.js';
import type { ViewQuery } from '../../../src/shard/reads/views/shard-view.js';
import { writeInRound } from '../../../src/shard/transactions/grpc/txn-executor.js';
import { chunkBytes } from '../../../src/shard/values/string/chunk-codec.js';
import { ExpandedString } from '../../../src/shard/values/string/expanded-string.js';
import { WorkMeter } from '../../../src/shard/values/work-meter.js';
import type { KvError } from '../../../src/runtime/errors.js';
import { CallMemory } from '../../../src/router/memory/call-memory.js';
import { RangeView } from '../../../src/router/views/range-view.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { slotOf } from '../../../src/slots/slot.js';
import {
  bytes,
  get,
  ifAbsent,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../../shard/support/command-texts.js';
import { RecordedCall, type ServedShard } from '../../shard/support/served-shard.js';
import { RedisClient } from '../../support/redis-client.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

/** The content of the key `k` at the start of each test. */
const initial = 'a'.padEnd(100_000, '\0') + 'z';

let redis: ShardRedis;
let served: ServedShard;
let client: RedisClient;

function useExpandedString(): void {
  beforeEach(async () => {
    redis = await ShardRedis.open(
      {},
      {},
      { argumentBytesMax: 32 * MiB, commandBytesMax: 64 * MiB },
    );
    [served, client] = [redis.served, redis.client()];
    await client.ask('SET k a');
    await client.ask('SETRANGE k 100000 z');
  });
  afterEach(() => redis.close());
}

async function readRecord(key: string): Promise<StoredValue | undefined> {
  const { machine } = served.replica;
  const [stored] = await machine.engine.getMany([machine.valueKey(slotOf(bytes(key)), bytes(key))]);
  return stored && decodeValue(stored);
}

async function readRange(
  prefix: Uint8Array,
  options: Partial<ViewQuery> = {},
  afterOpening?: () => Promise<unknown>,
): Promise<readonly KeyValue[]> {
  const query = { range: prefixInterval(prefix), ...options };
  const view = new RangeView([await served.shard.views.open(query)], query, served.clock);
  await afterOpening?.();
  for (const all: KeyValue[] = []; ;) {
    const { kvs, done } = await view.read();
    all.push(...kvs);
    if (done) return all;
  }
}

const listTexts = (kvs: readonly (KeyValue | undefined)[]): unknown[] =>
  kvs.map((kv) => kv && text(kv.value));

describe('Redis commands on an expanded string', function () {
  this.timeout(60_000);
  useExpandedString();

  it('D430: store one chunk for a bit at any offset, and none for zeros', async () => {
    const measureSlot = (): number => served.shard.slotState(slotOf(bytes('seen'))).bytes;
    expect(await client.ask('SETBIT seen 8000000 1')).to.equal(0);
    expect(measureSlot()).to.be.below(2 * chunkBytes);
    await client.ask(`SETBIT seen ${256 * MiB - 1} 1`);
    await client.ask(`SETRANGE seen 0 ${'\0'.repeat(100_000)}`);
    expect(measureSlot()).to.be.below(3 * chunkBytes);
    const replies = await client.askAll([
      'STRLEN seen',
      'GETBIT seen 8000000',
      'GETRANGE seen -2 -1',
    ]);
    expect(replies).to.deep.equal([32 * MiB, 1, '\0\x01']);
    expect(await client.ask('APPEND seen x')).to.match(/limit is 33554432 \(--value-bytes-max\)/);
  });

  it('D432: expand a string over 4 MiB, and refuse such a key or element', async () => {
    const large = 'v'.repeat(4.5 * MiB);
    expect(await client.ask(`SET page ${large}`)).to.equal('OK');
    expect((await readRecord('page'))?.isExpanded).to.equal(true);
    expect(await client.ask('GETRANGE page -3 -1')).to.equal('vvv');
    const half = large.slice(2 * MiB);
    for (const command of [`RPUSH l ${large}`, `MGET a ${large}`, `XADD s * a ${half} b ${half}`])
      expect(await client.ask(command)).to.match(/4194304 \(--value-bytes-max\)/);
    expect(await client.ask('EXISTS l s')).to.equal(0);
  });

  it('answer all clients whose GETs of long and short strings share a read', async () => {
    await client.ask(`SETRANGE page ${4 * MiB} x`);
    const clients = [client, redis.client(), redis.client()];
    for (const each of clients) await each.ask('PING');
    const replies = await Promise.all(
      clients.map((each, n) => each.ask(n === 1 ? 'GET page' : 'GET k')),
    );
    for (const [n, reply] of replies.entries())
      expect(reply).to.have.length(n === 1 ? 4 * MiB + 1 : initial.length);
  });

  it('count a write as a change even if it is interrupted, so that its job is rolled back', async () => {
    const value = new ExpandedString();
    value.work = Object.assign(new WorkMeter(() => Promise.resolve()), {
      charge: () => value.size > 0,
      pause: () => Promise.reject(new Error('out of time')),
    });
    expect(await value.write(0, Buffer.alloc(MiB, 1)).catch(String)).to.equal('Error: out of time');
    expect(value.changes).to.equal(1);
  });

  it('give the same replies as redis-server', async function () {
    if (!isInstalled) this.skip();
    const real = await RealRedis.start();
    const reference = new RedisClient(real.path);
    try {
      const pipelines = fc.array(randomCommand, { minLength: 1, maxLength: 4 });
      for (const commands of fc.sample(pipelines, { numRuns: 500, seed: 1 })) {
        const lines = ['MULTI', ...commands, 'EXEC'];
        const replies = await Promise.all([client.askAll(lines), reference.askAll(lines)]);
        const [actual, expected] = replies.map((each) => JSON.stringify(each));
        expect(
          actual === expected,
          `${commands.map((each) => each.slice(0, 80)).join('; ')} gave ${actual?.slice(0, 200)}`,
        ).to.equal(true);
      }
    } finally {
      reference.close();
      real.close();
    }
  });
});

/** The offsets lie around the ends of chunks, below and above the size at which a string is expanded. */
const randomOffset = fc
  .tuple(fc.constantFrom(1, 8, 9, 10, 33), fc.integer({ min: -3, max: 3 }))
  .map(([chunk, distance]) => chunk * chunkBytes + distance);
const randomKey = fc.constantFrom('{a}1', '{a}2', 'b');
const randomCommand = fc
  .tuple(
    randomKey,
    randomKey,
    randomOffset,
    randomOffset,
    fc.nat(7),
    fc.constantFrom('', '\0', 'xyz', '\xff'.repeat(9000)),
  )
  .chain(([key, other, from, to, bit, data]) =>
    fc.constantFrom(
      `SETBIT ${key} ${8 * from + bit} ${to % 2}`,
      `GETBIT ${key} ${8 * from + bit}`,
      `SETRANGE ${key} ${from} ${data}`,
      `APPEND ${key} ${data}`,
      `GETRANGE ${key} ${from} ${to}`,
      `GETRANGE ${key} -${from} -1`,
      `STRLEN ${key}`,
      `BITFIELD ${key} INCRBY i37 ${8 * from + bit} -${to} GET u40 ${8 * from} SET u3 ${8 * to} 0`,
      `BITCOUNT ${key} ${bit} ${8 * to + bit} BIT`,
      `BITPOS ${key} ${to % 2} ${from}`,
      `BITOP XOR ${key} ${other} b`,
      `BITOP NOT ${key} ${other}`,
      `MGET ${key} ${other}`,
      `SET ${key} x GET`,
      `GETDEL ${key}`,
      `GETEX ${key} EX 1000`,
      `RENAME ${key} ${other}`,
      `COPY ${key} ${other} REPLACE`,
      `TYPE ${key}`,
      `INCR ${key}`,
      `INCRBYFLOAT ${key} 1`,
      `PFCOUNT ${key}`,
      `LLEN ${key}`,
    ),
  );

describe('concurrent scans of an expanded string', () => {
  useExpandedString();

  it("D824: read only as many copies as the node's memory holds", async () => {
    const memory = new CallMemory(3 * initial.length, served.clock, () => undefined);
    const calls = Array.from({ length: 10 }, () => {
      const call = Object.assign(new RecordedCall<ScanPage>(), { reservation: memory.reserve(0) });
      return served.scan({ slot: slotOf(bytes('k')) }, call);
    });
    await served.until('the pages', () => calls.every(({ answers }) => answers.length > 0));
    const outcomes = calls.map(({ answer }) => answer.error?.code ?? answer.result?.kvs.length);
    expect(outcomes).to.eql([1, 1, 1, ...Array<string>(7).fill('KV_OVERLOADED')]);
  });
});

describe('gRPC calls on an expanded string', () => {
  useExpandedString();

  async function applyWrite(each: Write): Promise<unknown> {
    const call = served.write(each);
    await served.until('the write', () => call.answers.length > 0);
    return call.result.results[0];
  }

  it('return it from gets and scans', async () => {
    await client.ask('MSET {k}1 plain j{k} first');
    const read = served.read(['k', '{k}1']);
    await served.until('the read', () => read.answers.length > 0);
    expect(listTexts(read.result.values)).to.deep.equal([initial, 'plain']);
    const scanned: KeyValue[] = [];
    for (let cursor: Uint8Array | undefined; cursor?.length !== 0;) {
      const page = await served.page({ slot: slotOf(bytes('k')), cursor });
      scanned.push(...page.kvs);
      cursor = page.cursor;
    }
    expect(listTexts(scanned)).to.deep.equal(['first', initial, 'plain']);
  });

  it("D261: fail instead of reading it while the node's memory is full", async () => {
    const memory = new CallMemory(MiB, served.clock, () => undefined);
    const call = Object.assign(new Call(), { reservation: memory.reserve(0) });
    memory.reserve(2 * MiB);
    const error = await new Promise<KvError | undefined>((resolve) => {
      served.shard.read([bytes('k')], { kind: 'linearizable' }, call, resolve);
    });
    expect(error?.code).to.equal('KV_OVERLOADED');
  });

  it('D433: return it from a range as it was when the range began', async () => {
    await client.ask('MSET j before l after');
    const kvs = await readRange(bytes(''), {}, () => client.ask('SETRANGE k 0 changed'));
    expect(listTexts(kvs)).to.deep.equal(['before', initial, 'after']);
    expect(listTexts(await readRange(bytes('k'), { keysOnly: true }))).to.deep.equal(['']);
  });

  for (const isRound of [false, true])
    it(`compare it, and return it after replacing it, in a ${isRound ? 'round' : 'slot'}`, async () => {
      const swapIf = async (expected: string): Promise<unknown> => {
        const compare = { kind: 'value', key: bytes('k'), value: bytes(expected) } as const;
        const txn = write(
          transaction([compare], [get('k'), remove('k', { returnPrevious: true })]),
        );
        return isRound
          ? (await writeInRound(served.shard.transactions, txn, new Call())).results[0]
          : applyWrite(txn);
      };
      for (const other of ['', initial.replace('z', 'y')])
        expect(await swapIf(other)).to.include({ succeeded: false });
      expect(await swapIf(initial)).to.deep.nested.include({
        'results[0].kv.value': bytes(initial),
        'results[1].previous.value': bytes(initial),
      });
    });

  it('D434: return it as a previous value, and never answer a retry with an empty one', async () => {
    const attempt = write(put('k', 'v', { condition: ifAbsent }), session(1, 1, { notAfterMs: 0 }));
    expect(await applyWrite(attempt)).to.deep.nested.include({ 'previous.value': bytes(initial) });
    expect(await applyWrite(attempt)).to.include({ refusal: 'resultForgotten' });
    expect(await applyWrite(write(increment('k', 1)))).to.include({ refusal: 'notInteger' });
  });
});
