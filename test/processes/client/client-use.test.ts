/** Tests the client library, and the commands built on it, against three real nodes. */
import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { freePorts } from '../../../src/testing/ports.js';
import { Attempts, firstAttemptMs } from '../../../src/client/attempts.js';
import { processClock } from '../../../src/runtime/clock.js';
import { Connections } from '../../../src/client/connections.js';
import { QuorateClient } from '../../../src/client/index.js';
import {
  PipelineSender,
  UnarySender,
  type BatchSender,
} from '../../../src/client/batching/senders.js';
import { noReplyError } from '../../../src/client/unary-call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { isInstalled, RealRedis } from '../../resp/support/real-redis.js';
import { Line } from '../../support/line.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, text } from '../support/fixture.js';
import { QuorateCommand, type Ended } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const connectRedis = (address = ''): RedisClient =>
  new RedisClient(Number(address.split(':').at(-1)));

describe('a client of a three-node cluster', function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: QuorateClient;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-client-'));
    const options = { nodes: 3, shards: 2, basePort: 0, redis: true };
    cluster = await LocalCluster.start({ launcher: warmHosts, ...options, directory });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  });

  after(async () => {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('scans a prefix that is given as a string', async () => {
    for (const key of ['üser:1', 'üser:2', 'other'])
      await client.put({ key: bytes(key), value: bytes('') });
    const keys: unknown[] = [];
    for await (const { kvs = [] } of client.scan({ prefix: 'üser:' }))
      keys.push(...kvs.map(({ key }) => text(key)));
    expect(keys).to.have.members(['üser:1', 'üser:2']);
  });

  it('is told by every node that nothing was written when it retries a put whose ifAbsent condition failed', async () => {
    const key = bytes('document');
    const { revision } = await client.put({ key, value: Buffer.alloc(5000) });
    const session = { clientId: Buffer.alloc(16, 1), sequence: 1, notAfterMs: Date.now() + 59_000 };
    const request = { session, key, value: bytes('mine'), ifAbsent: true };
    const first = await client.at(cluster.node(1).clientAddress, rpc.put, request, {});
    expect(first.applied).to.equal(false);
    for (const endpoint of cluster.endpoints) {
      const error = await errorOf(client.at(endpoint, rpc.put, request, {}));
      const attempts = new Attempts(false, processClock);
      attempts.recordFailure(endpoint, noReplyError(endpoint), Infinity);
      expect(attempts.toFinalError(error).fields).to.include({
        code: 'KV_SESSION_FORGOTTEN',
        outcome: 'notApplied',
        limit: 0,
        succeeded: false,
        revision,
      });
    }
  });

  it('completes an upload that outlasts the attempt timeout, in a stream and in a unary RPC', async () => {
    const operations = [{ put: { key: bytes('slow'), value: Buffer.alloc(1_000_000, 'v') } }];
    // The senders make a single attempt, so they cannot bypass the slow link by connecting to the
    // leader directly.
    const upload = async (
      Kind: new (connections: Connections) => BatchSender,
    ): Promise<unknown> => {
      const target = cluster.node(1).clientAddress;
      const line = await Line.open({ target, upBytesPerSecond: 180_000 });
      const connections = new Connections(() => '', {});
      const sender = new Kind(connections);
      const request = { operations, timeoutMs: firstAttemptMs };
      const batch = { endpoint: line.endpoint, request, deadline: Date.now() + 30_000 };
      const result = await new Promise((resolve) => {
        sender.send(batch, (error, reply) => {
          resolve(error ?? reply?.results?.[0]?.error ?? reply?.results?.[0]?.put?.applied);
        });
      });
      sender.close();
      connections.close();
      await line.close();
      return result;
    };
    expect(await Promise.all([PipelineSender, UnarySender].map(upload))).to.eql([true, true]);
  });

  it('sees the numbers of keys, commands and connections, and the uptime, in the Redis INFO reply', async () => {
    for (const key of ['a', 'b', 'c']) await client.put({ key: bytes(key), value: bytes('') });
    const readField = async (redis: RedisClient, name: string): Promise<number> =>
      Number(new RegExp(`^${name}(\\d+)`, 'm').exec(String(await redis.ask('INFO')))?.[1] ?? NaN);
    const plain = connectRedis(cluster.node(1).redisPlainAddress);
    const masters = cluster.nodes.map(({ redisAddress }) => connectRedis(redisAddress));
    try {
      const keys = await plain.ask('DBSIZE');
      expect(keys).to.be.at.least(3);
      await cluster.waitFor('the count of both kinds of port', 20_000, async () => {
        const counts = await Promise.all(masters.map((each) => readField(each, 'db0:keys=')));
        const sum = counts.reduce((total, count) => total + (count || 0), 0);
        return sum === keys && (await readField(plain, 'db0:keys=')) === keys;
      });
      const before = await readField(plain, 'total_commands_processed:');
      await plain.askAll(['PING', 'GET a']);
      expect(await readField(plain, 'total_commands_processed:')).to.equal(before + 3);
      // The node has had one connection on each of its two Redis ports.
      expect(await readField(plain, 'total_connections_received:')).to.equal(2);
      expect(await readField(plain, 'uptime_in_seconds:')).to.be.within(0, process.uptime());
      const [, , all] = await plain.askAll(['MULTI', 'INFO keyspace', 'EXEC']);
      expect(String(all)).to.match(/^# Keyspace\r\ndb0:keys=\d+,expires=\d+,avg_ttl=\d+\r\n$/);
    } finally {
      for (const each of [plain, ...masters]) each.close();
    }
  });

  it("restores a payload of Redis' DUMP, unless its checksum is wrong", async () => {
    // This is the reply of Redis 7.0 to DUMP of the string "v".
    const payload = Buffer.from('0001760a009108ceb219388ace', 'hex');
    const restore = async (dumped: Buffer): Promise<string | undefined> =>
      text(await client.command(bytes('r'), ['RESTORE', 'r', '0', dumped]));
    expect(await restore(Buffer.from(payload).fill(0, 5))).to.match(/^-ERR DUMP payload version/);
    expect(await restore(payload)).to.equal('+OK\r\n');
    expect(text((await client.get({ key: bytes('r') })).kv?.value)).to.equal('v');
  });

  it('gets a report from redis import about the data that was not imported', async function () {
    if (!isInstalled) this.skip();
    const [port, nowhere] = await freePorts(2);
    const redis = await RealRedis.start(['--port', String(port)]);
    const send = async (...words: readonly string[]): Promise<void> => {
      expect(String(await redis.send(words.map((word) => Buffer.from(word))))).not.to.match(/^-/);
    };
    const run = (database: number, ...flags: readonly string[]): Promise<Ended> =>
      new QuorateCommand().run([
        'redis',
        'import',
        `redis://127.0.0.1:${port}/${database}`,
        '--match',
        'db*',
        '--to',
        cluster.node(1).redisAddress ?? '',
        ...flags,
      ]);
    const expectEnd = ({ code, err }: Ended, wanted: number, message: RegExp): void => {
      expect(err).to.match(message);
      expect(code, err).to.equal(wanted);
    };
    try {
      await send('SET', 'db0', 'x');
      await send('SELECT', '1');
      await send('SET', 'db1', 'x');
      await send('FUNCTION', 'LOAD', "#!lua name=l\nredis.register_function('f', function() end)");
      expectEnd(await run(99), 2, /refuses database 99: ERR DB index is out of range/);
      expectEnd(await run(0), 3, /left behind on \S+ 1 key in database 1, 1 function/);
      expectEnd(await run(1, '--replace', '--delete'), 2, /--delete would also delete/);
      expectEnd(await run(1, '--partial'), 0, /^$/);
      for (const key of ['db0', 'db1'])
        expect((await client.get({ key: bytes(key) })).found, key).to.equal(true);
      await send('REPLICAOF', '127.0.0.1', String(nowhere));
      expectEnd(await run(1, '--partial'), 3, /replica whose link to its primary is or was down/);
    } finally {
      redis.close();
    }
  });
});
