import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { freePorts, parsePort } from '../../../src/testing/ports.js';
import { RedisClient } from '../../support/redis-client.js';
import { followerOf, leaderOf } from '../support/fixture.js';
import { warmHosts } from '../support/node-hosts.js';

const range = (length: number): number[] => Array.from({ length }, (_, n) => n);
const exporterProgram = 'prometheus-redis-exporter';

describe('Redis monitoring and WAIT through a follower', function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster;
  let follower: number;
  let redis: Redis;
  let worker: RedisClient;

  const findPort = (node: number): number => parsePort(cluster.node(node).redisPlainAddress ?? '');

  async function readFigure(name: string, node = follower): Promise<number> {
    const client = new RedisClient(findPort(node));
    const text = String(await client.ask('INFO'));
    client.close();
    return Number(new RegExp(`^${name}:(.*)`, 'm').exec(text)?.[1]);
  }
  const sumFigure = async (name: string): Promise<number> =>
    (await Promise.all([1, 2, 3].map((node) => readFigure(name, node)))).reduce((a, b) => a + b);
  const untilBlocked = (count: number): Promise<void> =>
    cluster.waitFor(`${count} blocked clients`, 30_000, async () =>
      (await redis.info('clients')).includes(`blocked_clients:${count}\r`),
    );

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-redis-monitoring-'));
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 3,
      shards: 2,
      redis: true,
      basePort: 0,
      directory,
    });
    follower = await followerOf(cluster);
    redis = new Redis(findPort(follower), '127.0.0.1', { retryStrategy: () => null });
    await Promise.all(range(500).map((n) => redis.set(`key${n}`, 'x'.repeat(1000))));
    await Promise.all(range(300).map((n) => redis.get(`key${n + 300}`)));
    worker = new RedisClient(findPort(follower));
    worker.socket.write('CLIENT SETNAME worker\r\nBLPOP jobs 0\r\n');
    await untilBlocked(1);
  });

  after(async () => {
    redis.disconnect();
    worker.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it("gives Prometheus' exporter for redis-server the true figures, without an error", async function () {
    if (spawnSync(exporterProgram, ['-version']).error !== undefined) this.skip();
    await redis.config('SET', 'slowlog-log-slower-than', '0', 'slowlog-max-len', '1');
    const errorsBefore = await redis.info('errorstats');
    const address = `127.0.0.1:${(await freePorts(1)).join()}`;
    const source = `redis://127.0.0.1:${findPort(follower)}`;
    const flags = ['-redis.addr', source, '-web.listen-address', address, '-export-client-list'];
    const exporter = spawn(exporterProgram, flags);
    let [log, text] = ['', ''];
    exporter.stderr.on('data', (piece) => (log += String(piece)));
    try {
      await cluster.waitFor('the exporter to listen', 30_000, async () => {
        const response = await fetch(`http://${address}/metrics`).catch(() => undefined);
        text = (await response?.text()) ?? '';
        return text !== '';
      });
    } finally {
      exporter.kill();
      await once(exporter, 'close');
    }
    const read = (name: string): number =>
      Number(
        text
          .split('\n')
          .find((line) => line.startsWith(`redis_${name} `))
          ?.split(' ')
          .at(-1),
      );
    const expected = {
      up: 1,
      'exporter_last_scrape_error{err=""}': 0,
      'db_keys{db="db0"}': 500,
      'commands_total{cmd="set"}': 500,
      keyspace_hits_total: 200,
      keyspace_misses_total: 100,
      connected_clients: 3,
      blocked_clients: 1,
      slowlog_length: 1,
    };
    const found = Object.fromEntries(Object.keys(expected).map((name) => [name, read(name)]));
    expect(found).to.deep.equal(expected);
    expect(read('net_input_bytes_total')).to.be.within(500_000, 600_000);
    expect(read('net_output_bytes_total')).to.be.within(200_000, 300_000);
    expect(read('memory_used_bytes')).to.be.within(2 ** 24, 2 ** 31);
    expect(read('cpu_user_seconds_total')).to.be.above(0);
    expect(text).to.match(/^redis_connected_clients?_(details|info)\{.*name="worker"/m);
    expect(log).not.to.match(/level=(error|warn)/);
    expect(await redis.info('errorstats')).to.equal(errorsBefore);
  });

  it('shows ioredis a forwarded command with MONITOR, and answers as Redis 7.4', async () => {
    const monitor = await redis.monitor();
    try {
      const shown = once(monitor, 'monitor');
      const args = ['key1', 'a "b"', 'IFEQ', 'x'.repeat(1000)];
      expect(await redis.call('set', args)).to.equal('OK');
      expect((await shown)[1]).to.deep.equal(['set', ...args]);
    } finally {
      monitor.disconnect();
    }
    expect(await redis.call('WAITAOF', 1, 2, 0)).to.deep.equal([1, 2]);
    expect(await redis.info('server')).to.include('redis_version:7.4.0');
    expect(JSON.stringify(await redis.memory('STATS'))).to.match(/"total.allocated".\d{8}/);
  });

  it('gives the true figures to redis-cli --stat, as redis-server does', async function () {
    if (spawnSync('redis-cli', ['--version']).error !== undefined) this.skip();
    // The program sends a plain INFO, which may reuse the key counts of this one.
    await redis.info('keyspace');
    // The program never ends, and fills its output buffer before it prints to a pipe.
    const stat = spawn('redis-cli', ['-p', String(findPort(follower)), '--stat', '-i', '0.001']);
    const [output] = (await once(stat.stdout, 'data')) as [Buffer];
    stat.kill();
    const row = output.toString().split('\n')[3];
    expect(row).to.match(/^500 +\d+\.\d\dM +3 +1 +8\d\d \(\+1\) +\d+/);
  });

  it('counts hits, misses and expired keys once in the cluster', async () => {
    const names = ['keyspace_hits', 'keyspace_misses'];
    await redis.hset('hash', 'field', 'value');
    await redis.set('lasting', 'x', 'EX', 1000);
    const before = await Promise.all(names.map(sumFigure));
    await Promise.all([
      redis.hget('hash', 'none'),
      redis.get('lasting'),
      redis.mget('key1', 'a', 'b'),
    ]);
    const after = await Promise.all(names.map(sumFigure));
    expect(after.map((count, index) => count - (before[index] ?? 0))).to.deep.equal([3, 2]);
    await Promise.all(range(20).map((n) => redis.set(`brief${n}`, 'x', 'PX', 1)));
    await cluster.waitFor(
      '20 expired keys',
      30_000,
      async () => (await sumFigure('expired_keys')) === 20,
    );
    await redis.config('RESETSTAT');
    expect(await readFigure('keyspace_hits')).to.equal(0);
    expect(await readFigure('total_net_input_bytes')).to.equal(
      2 * RedisClient.encode(['INFO']).length,
    );
  });

  it('closes a blocked client that CLIENT LIST has named', async () => {
    const id = /^id=(\d+) .*name=worker /m.exec(String(await redis.client('LIST')))?.[1] ?? '';
    expect(await redis.client('KILL', 'ID', id)).to.equal(1);
    await untilBlocked(0);
  });

  it('applies all writes of a client that turns replies off and leaves', async () => {
    const loader = new RedisClient(findPort(follower));
    loader.socket.end(`CLIENT REPLY OFF\r\n${'INCR loaded\r\n'.repeat(2000)}`);
    await once(loader.socket, 'close');
    expect([loader.socket.bytesRead, await redis.get('loaded')]).to.deep.equal([0, '2000']);
  });

  it('D121: counts in WAIT only the followers that have the write', async () => {
    expect(await redis.wait(2, 0)).to.equal(2);
    expect(await redis.multi().wait(3, 0).exec()).to.deep.equal([[null, 2]]);
    const leader = await leaderOf(cluster);
    const absent = [1, 2, 3].find((node) => node !== follower && node !== leader) ?? 0;
    await cluster.terminate(absent);
    await cluster.waitFor('two running leaders', 30_000, async () => {
      const leaders = await cluster.leaders();
      return [1, 2].every((shard) => (leaders.get(shard) ?? absent) !== absent);
    });
    const replies = await redis.pipeline().set('key1', 'y').wait(1, 0).wait(2, 1000).exec();
    expect(replies?.map(([, reply]) => reply)).to.deep.equal(['OK', 1, 1]);

    const waiter = new RedisClient(findPort(follower));
    const id = Number(await waiter.ask('CLIENT ID'));
    const waits = waiter.askAll(['WAIT 2 0', 'WAIT 2 0']);
    await untilBlocked(1);
    expect(await redis.client('UNBLOCK', id, 'ERROR')).to.equal(1);
    cluster.startNode(absent);
    expect(await waits).to.deep.equal(['-UNBLOCKED client unblocked via CLIENT UNBLOCK', 2]);
    waiter.close();
  });
});
