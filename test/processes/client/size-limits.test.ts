/**
 * Takes keys, values and elements of the largest sizes in docs/reference/limits.md through every tool.
 * The tests share their data, and each leaves it as it found it. At the small size, only the list has
 * an element of the largest size, and the tools get a shorter string, which is still stored in chunks.
 * DUMP and migrations are then left to `redis/large-values.test.ts`.
 */
import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import { Cluster, Redis } from 'ioredis';
import { createCipheriv, createHash } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RpcMethod } from '../../../proto/definitions.js';
import type { KeyValueMessage, RequestHeader } from '../../../proto/messages.js';
import { connect, QuorateClient } from '../../../src/client/index.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { streamLimits } from '../../../src/resp/commands/stream/support.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { LocalNode } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { DashboardClient } from '../../support/dashboard-client.js';
import { parse } from '../../support/redis-client.js';
import { leaderOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';

const { keyBytesMax, valueBytesMax, redisStringBytesMax, largeReplyBytesMax } = defaultLimits;
/** The small size still exceeds the pages and batches of the tools, which hold a MiB. */
const elementBytes = chooseSize({ small: MiB + 2, full: valueBytesMax });
/** Every operation gets the longest timeout, so that no result depends on the machine's speed. */
const timeoutMs = 45_000;

const keyStream = createCipheriv('aes-128-ctr', Buffer.alloc(16), Buffer.alloc(16));
/** Returns incompressible bytes, which are the same in every run. */
const createNoise = (length: number): Buffer => keyStream.update(Buffer.alloc(length));

/** Returns a binary key of the largest size, whose only braces are those of `start` and `end`. */
function createBinaryKey(start = '', end = ''): Buffer {
  const noise = createNoise(keyBytesMax - start.length - end.length).toString('latin1');
  return Buffer.from(start + noise.replace(/[{}]/g, '.') + end, 'latin1');
}

/** Replaces long strings with their digests, so that a failure does not print megabytes. */
function summarize(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(summarize);
  const bytes = typeof value === 'string' ? Buffer.from(value, 'latin1') : value;
  if (!(bytes instanceof Uint8Array)) return value;
  if (bytes.length < 200) return Buffer.from(bytes).toString('latin1');
  return `${bytes.length} bytes, ${createHash('sha1').update(bytes).digest('hex')}`;
}

function expectSame(found: unknown, expected: unknown): void {
  expect(summarize(found)).to.deep.equal(summarize(expected));
}

type Words = readonly [command: string, ...args: (string | Buffer)[]];

interface Sample {
  readonly key: Buffer;
  readonly writes: readonly Words[];
  /** The commands that read the whole value, with their replies. */
  readonly reads: readonly (readonly [Words, unknown])[];
}

function createStringSample(key: Buffer, value: Buffer): Sample {
  return { key, writes: [['SET', key, value]], reads: [[['GET', key], value]] };
}

function createSamples(value: Buffer, string: Buffer): Sample[] {
  const listElement = createNoise(valueBytesMax);
  const [element, fieldValue] = [
    listElement.subarray(0, elementBytes),
    value.subarray(0, elementBytes),
  ];
  const nameBytesMax = streamLimits['bytes in the name of a group or consumer'];
  const [group, consumer] = [createNoise(nameBytesMax), createNoise(nameBytesMax)];
  // The limit applies to a hash field together with its value, and to a whole stream entry.
  const fields = [element.subarray(0, elementBytes / 2), fieldValue.subarray(elementBytes / 2)];
  const expiresAtMs = Date.UTC(2200, 0);
  // The keys differ in what decides their slot: all bytes, a long tag, a database, or a tag at the end.
  const hash = createBinaryKey();
  const list = createBinaryKey('{', '}');
  const set = createBinaryKey('{redis.db1}');
  const zset = createBinaryKey('', '{z}');
  const stream = createBinaryKey('{}');
  return [
    createStringSample(valueKey, value),
    createStringSample(stringKey, string),
    {
      key: hash,
      writes: [
        ['HSET', hash, element, 'v', 'small', fieldValue],
        ['HPEXPIREAT', hash, `${expiresAtMs}`, 'FIELDS', '1', element],
      ],
      reads: [
        [['HLEN', hash], 2],
        [
          ['HMGET', hash, element, 'small'],
          ['v', fieldValue],
        ],
        [['HPEXPIRETIME', hash, 'FIELDS', '1', element], [expiresAtMs]],
      ],
    },
    {
      key: list,
      writes: [['RPUSH', list, 'first', listElement, 'last']],
      reads: [
        [
          ['LRANGE', list, '0', '-1'],
          ['first', listElement, 'last'],
        ],
      ],
    },
    {
      key: set,
      writes: [['SADD', set, element, 'small']],
      reads: [
        [['SCARD', set], 2],
        [
          ['SMISMEMBER', set, element, 'small'],
          [1, 1],
        ],
      ],
    },
    {
      key: zset,
      writes: [['ZADD', zset, '1', 'first', '2', element, '3', 'last']],
      reads: [
        [
          ['ZRANGE', zset, '0', '-1', 'WITHSCORES'],
          ['first', '1', element, '2', 'last', '3'],
        ],
      ],
    },
    {
      key: stream,
      writes: [
        ['XADD', stream, '1-0', 'small', 'v'],
        ['XADD', stream, '2-0', ...fields],
        ['XGROUP', 'CREATE', stream, group, '0'],
        ['XREADGROUP', 'GROUP', group, consumer, 'STREAMS', stream, '>'],
      ],
      reads: [
        [
          ['XRANGE', stream, '-', '+'],
          [
            ['1-0', ['small', 'v']],
            ['2-0', fields],
          ],
        ],
        [
          ['XPENDING', stream, group],
          [2, '1-0', '2-0', [[consumer, '2']]],
        ],
      ],
    },
  ];
}

/** The keys of the two strings are text, because the CLI takes keys as arguments. */
const valueName = 'text:1'.padEnd(keyBytesMax, 'k');
const stringName = 'text:2'.padEnd(keyBytesMax, 'k');
const [valueKey, stringKey] = [Buffer.from(valueName), Buffer.from(stringName)];

describe('data at the size limits', function () {
  this.timeout(600_000);
  let value: Buffer;
  let string: Buffer;
  let samples: readonly Sample[];
  let fixture: RunningCluster;
  let quorate: QuorateCommand;
  let redis: Redis;
  /** The node that forwards the requests for the string. */
  let entry: LocalNode;

  const toPath = (name: string): string => join(fixture.directory, name);

  async function run(args: readonly string[], input?: string): Promise<string> {
    const { code, out, err } = await quorate.run([...args, '--timeout', `${timeoutMs}`], input);
    expect(code, `${err}${out}`.slice(0, 1000)).to.equal(0);
    return out;
  }

  /** Compares all samples through `client`, and checks that there are no other keys, such as temporary ones. */
  async function expectSamples(client = fixture.client): Promise<void> {
    const keys: Uint8Array[] = [];
    for await (const { kvs = [] } of client.range({ keysOnly: true, collections: true }))
      keys.push(...kvs.map(({ key }) => key));
    expectSame(
      keys,
      samples.map(({ key }) => key).sort((a, b) => a.compare(b)),
    );
    for (const { key, reads } of samples)
      for (const [words, expected] of reads) {
        const reply = Buffer.from(await client.command(key, words, { timeoutMs }));
        expectSame(parse(reply.toString('latin1'), 0)?.value, expected);
      }
  }

  async function deleteSamples(): Promise<void> {
    for (const { key } of samples) expect(await redis.del(key)).to.equal(1);
  }

  /** Checks keys with values against the two strings. */
  function expectStrings(
    kvs: readonly (Pick<KeyValueMessage, 'key' | 'value'> | null | undefined)[],
  ): void {
    expect(summarize(kvs.map((kv) => [kv?.key, kv?.value]))).to.have.deep.members(
      [
        [valueKey, value],
        [stringKey, string],
      ].map(summarize),
    );
  }

  before(async () => {
    [value, string] = [createNoise(valueBytesMax), createNoise(redisStringBytesMax)];
    samples = createSamples(value, string);
    // Each shard is on one node, and the other one forwards. Without followers, there are no elections.
    const options = { nodes: 2, replicas: 1, shards: 2, redis: true, hasDefaultTimers: true };
    fixture = await startCluster({ ...options, flags: { dashboard: 'full' } });
    quorate = new QuorateCommand(fixture.cluster.endpoints);
    const shard = await ownerOf(fixture.client, slotOf(stringKey));
    entry = fixture.cluster.node(3 - (await leaderOf(fixture.cluster, shard)));
    redis = new Redis(`redis://${entry.redisPlainAddress}`);
    for (const [name, ...args] of samples.flatMap(({ writes }) => writes))
      await redis.callBuffer(name, ...args);
  });
  after(() => {
    redis.disconnect();
    return fixture.stop();
  });

  it('is read on both Redis ports', async () => {
    const cluster = new Cluster([`redis://${entry.redisAddress}`]);
    try {
      for (const client of [redis, cluster])
        for (const [[name, ...args], expected] of samples.flatMap(({ reads }) => reads))
          expectSame(await client.callBuffer(name, ...args), expected);
    } finally {
      cluster.disconnect();
    }
  });

  it('is at the limits: one more byte is refused', async () => {
    const extend = (bytes: Buffer): Buffer => Buffer.concat([bytes, Buffer.of(0)]);
    const attempts = [
      () => fixture.client.put({ key: extend(valueKey), value: Buffer.of(0) }),
      () => fixture.client.put({ key: valueKey, value: extend(value) }),
      () => redis.append(stringKey, 'x'),
      () => redis.rpush('list', extend(value)),
    ];
    for (const attempt of attempts)
      expect(await attempt().catch(String)).to.match(/limit|maximum allowed size/);
  });

  it('is written and read by a plain gRPC client, in batches if it states its limit', async () => {
    const client = new Client(entry.clientAddress, credentials.createInsecure(), {
      'grpc.max_receive_message_length': largeReplyBytesMax,
    });
    const call = <Q extends object, R extends object>(
      method: RpcMethod<Q, R>,
      request: Q,
    ): Promise<R> =>
      new Promise((resolve, reject) => {
        client.makeUnaryRequest(
          method.path,
          (message: Q) => Buffer.from(method.request.encode(message)),
          (reply) => method.reply.decode(reply),
          request,
          { deadline: Date.now() + timeoutMs },
          (error, reply) => (reply ? resolve(reply) : reject(error ?? new Error('no reply'))),
        );
      });
    const readInBatch = async (header: RequestHeader): Promise<unknown> => {
      const operations = [{ get: { key: stringKey } }, { get: { key: stringKey.subarray(1) } }];
      const [first] = (await call(rpc.batch, { header, operations })).results ?? [];
      return first?.error?.code ?? first?.get?.kv?.value;
    };
    try {
      expect(await call(rpc.put, { key: valueKey, value })).to.include({ applied: true });
      expectSame((await call(rpc.get, { key: stringKey })).kv?.value, string);
      expectSame(await readInBatch({}), 'KV_TOO_LARGE');
      expectSame(await readInBatch({ replyBytesMax: largeReplyBytesMax }), string);
      // The retry of a transaction that only reads gets the value too, although no session can store it.
      const session = { clientId: Buffer.alloc(16, 1), sequence: 1 };
      const txn = {
        header: { replyBytesMax: largeReplyBytesMax },
        session,
        then: [{ get: { key: valueKey } }],
      };
      for (let attempt = 1; attempt <= 2; attempt++)
        expectSame((await call(rpc.txn, txn)).results?.[0]?.get?.kv?.value, value);
    } finally {
      client.close();
    }
  });

  describe('is read by the first call of a new client:', () => {
    const gets = [{ get: { key: valueKey } }, { get: { key: stringKey } }];
    const prefix = Buffer.from('text:');
    async function listPages(
      pages: AsyncIterable<{ kvs?: KeyValueMessage[] }>,
    ): Promise<KeyValueMessage[]> {
      const found: KeyValueMessage[] = [];
      for await (const { kvs = [] } of pages) found.push(...kvs);
      return found;
    }
    const calls: Record<
      string,
      (client: QuorateClient) => Promise<Parameters<typeof expectStrings>[0]>
    > = {
      get: async (client) => [
        (await client.get({ key: stringKey })).kv,
        (await client.get({ key: valueKey })).kv,
      ],
      batch: async (client) => (await client.batch(gets)).map(({ get }) => get?.kv),
      transaction: async (client) =>
        ((await client.txn({ then: gets })).results ?? []).map(({ get }) => get?.kv),
      scan: (client) => listPages(client.scan({ prefix })),
      range: (client) => listPages(client.range({ prefix, reverse: true })),
      watch: async (client) => {
        const found: KeyValueMessage[] = [];
        for await (const event of client.watch({ prefix, current: true })) {
          if (event.kind !== 'put') break;
          found.push(event.kv);
        }
        return found;
      },
    };
    for (const [name, call] of Object.entries(calls))
      (['transaction', 'scan'].includes(name) ? itAtFullSize : it)(name, async () => {
        const client = new QuorateClient({ endpoints: [entry.clientAddress], timeoutMs });
        expectStrings(await call(client).finally(() => client.close()));
      });

    itAtFullSize('getMany of connect()', async () => {
      const kv = connect({ endpoints: fixture.cluster.endpoints, timeoutMs });
      const found = kv.bytes().getMany([valueName, stringName]);
      expectSame(await found.finally(() => kv.close()), [value, string]);
    });
  });

  describe('in the clients and tools', () => {
    async function resizeString(length: number): Promise<void> {
      if (string.length === length) return;
      string = createNoise(length);
      samples = samples.with(1, createStringSample(stringKey, string));
      await redis.set(stringKey, string);
    }

    // Mocha runs this block last, so no test needs the largest string afterwards.
    before(() =>
      resizeString(chooseSize({ small: valueBytesMax + MiB, full: redisStringBytesMax })),
    );

    it('is replaced, watched and leased with the client library', async () => {
      const client = new QuorateClient({ endpoints: fixture.cluster.endpoints, timeoutMs });
      try {
        const put = { key: stringKey, value, returnPrevious: true };
        expectSame((await client.put(put)).previous?.value, string);
        const watch = client.watch({ key: stringKey, strict: true });
        await watch.ready;
        const { lease } = await client.grant({ key: createBinaryKey(), ttlMs: 600_000 });
        if (!lease) throw new Error('the lease was not granted');
        await client.put({ key: stringKey, value, lease });
        await client.revoke({ lease });
        await redis.set(stringKey, string);
        const events: unknown[] = [];
        for await (const event of watch)
          if (events.push(event.kind === 'put' ? event.kv.value : event.kind) === 3) break;
        expectSame(events, [value, 'delete', string]);
      } finally {
        client.close();
      }
    });

    it('is written and printed by the CLI', async () => {
      writeFileSync(toPath('value'), value);
      await run(argv`put ${valueName} --file ${toPath('value')}`);
      const parseKeyValue = (json: string): Pick<KeyValueMessage, 'key' | 'value'> => {
        const { key = '', value_base64: base64 = '' } = JSON.parse(json) as Record<string, string>;
        return { key: Buffer.from(key), value: Buffer.from(base64, 'base64') };
      };
      expectSame(parseKeyValue(await run(argv`get ${stringName} -o json`)).value, string);
      const lines = (await run(argv`kv scan --prefix text: -o json`)).trimEnd().split('\n');
      expectStrings(lines.map(parseKeyValue));
      const transaction = JSON.stringify({ then: [{ get: { key: stringName } }] });
      const printed = await run(argv`kv txn - -o json`, transaction);
      expect(printed.includes(string.toString('base64'))).to.equal(true);
    });

    it("is listed and shown by the dashboard's key browser", async () => {
      const dashboard = new DashboardClient(entry.httpAddress);
      const largest: number[] = [];
      for (const sample of samples) {
        const key = sample.key.toString('base64');
        const { content } = await dashboard.call('POST api/key', { key });
        const shown = content.kind === 'elements' ? content.elements : [content];
        largest.push(Math.max(...shown.map((each) => ('value' in each ? each.value.size : 0))));
      }
      expect(largest).to.deep.equal([
        valueBytesMax,
        string.length,
        elementBytes,
        valueBytesMax,
        elementBytes,
        elementBytes,
        elementBytes / 2,
      ]);
      const listed: Buffer[] = [];
      let page = await dashboard.call('POST api/keys', { prefix: '' });
      for (;;) {
        listed.push(...page.keys.map(({ key }) => Buffer.from(key, 'base64')));
        if (page.cursor === null) break;
        page = await dashboard.call('POST api/keys', { prefix: '', cursor: page.cursor });
      }
      expect(summarize(listed)).to.have.members(samples.map(({ key }) => summarize(key)));
    });

    itAtFullSize('passes through DUMP and RESTORE', async () => {
      for (const { key } of samples)
        await redis.restore(key, 0, await redis.dumpBuffer(key), 'REPLACE');
      await expectSamples();
    });

    itAtFullSize('passes through kv dump and kv load', async () => {
      await run(argv`kv dump ${toPath('dump')}`);
      await deleteSamples();
      await run(argv`kv load ${toPath('dump')}`);
      await expectSamples();
    });

    it('passes through backup create, verify, restore and cat', async () => {
      const backups = toPath('backups');
      await run(argv`backup create ${backups}`);
      await quorate.expect(argv`backup verify ${backups}`, 0, /7 keys/);
      await readRestored(backups, toPath('restored'), expectSamples);
      const { out } = await quorate.run(argv`backup cat ${backups}`);
      await deleteSamples();
      await run(argv`kv load -`, out);
      await expectSamples();
    });

    it('passes through redis export and redis import', async () => {
      await run(argv`redis export ${toPath('dump.rdb')}`);
      await deleteSamples();
      await run(argv`redis import ${toPath('dump.rdb')} --to ${entry.redisAddress}`);
      await expectSamples();
    });

    itAtFullSize('moves with its slot to another shard', async () => {
      const slots = samples.map(({ key }) => slotOf(key));
      const owners = await Promise.all(slots.map((slot) => ownerOf(fixture.client, slot)));
      for (const source of new Set(owners)) {
        const owned = slots.filter((_, at) => owners[at] === source).join();
        await run(
          argv`migration start --slots ${owned} --from ${source} --to ${3 - source} --wait`,
        );
      }
      await expectSamples();
    });
  });
});
