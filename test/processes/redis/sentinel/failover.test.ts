import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect } from 'chai';
import { createSentinel } from 'redis';
import { startCluster, type TestCluster } from '../../../../src/testing/index.js';
import { parsePort } from '../../../../src/testing/ports.js';
import { RawConnection } from '../../../resp/support/raw-connection.js';
import { itAtFullSize } from '../../../support/cases.js';
import { RedisClient, type RedisValue } from '../../../support/redis-client.js';
import { areLibrariesInstalled, database, startWriters, type Writer } from './writers.js';

const getAddress = 'SENTINEL get-master-addr-by-name mymaster';

async function waitFor(
  describe: () => string,
  isDone: () => boolean | Promise<boolean>,
): Promise<void> {
  const deadline = performance.now() + 40_000;
  while (!(await isDone())) {
    if (performance.now() > deadline) throw new Error(`timed out: ${describe()}`);
    await sleep(20);
  }
}

/** Waits until each writer has had 20 more writes acknowledged. */
function waitForProgress(writers: readonly Writer[]): Promise<void> {
  const before = writers.map(({ acknowledged }) => acknowledged.length);
  const listStuck = (): readonly Writer[] =>
    writers.filter(({ acknowledged }, at) => acknowledged.length < (before[at] ?? 0) + 20);
  return waitFor(
    () =>
      listStuck()
        .map(({ key, errors }) => `${key} is stuck after ${errors.slice(-30).join('\n')}`)
        .join('; '),
    () => listStuck().length === 0,
  );
}

describe('clients that are configured for Redis Sentinel', function () {
  this.timeout(120_000);
  let cluster: TestCluster;
  const clients: RedisClient[] = [];

  const getPort = (node: number): number =>
    parsePort(cluster.nodes[node - 1]?.redisPlainAddress ?? '');
  const listOthers = (node: number): readonly number[] => [1, 2, 3].filter((id) => id !== node);

  function open(node: number): RedisClient {
    const client = new RedisClient(getPort(node));
    clients.push(client);
    return client;
  }

  async function ask(node: number, ...commands: readonly string[]): Promise<readonly RedisValue[]> {
    const client = new RedisClient(getPort(node));
    return client.askAll(commands).finally(() => {
      client.close();
    });
  }

  async function waitForAllSentinels(): Promise<void> {
    await cluster.waitUntilHealthy();
    for (const node of [1, 2, 3])
      await waitFor(
        () => `node ${node} does not list two live sentinels`,
        async () => {
          const [reply] = await ask(node, 'SENTINEL sentinels mymaster');
          return [reply].flat(3).filter((word) => word === 'sentinel').length === 2;
        },
      );
  }

  /** Runs the four libraries on `node` through a fault. Returns the list that each has written. */
  async function writeThrough(
    name: string,
    node: number,
    injectFault: () => Promise<void>,
  ): Promise<readonly (readonly RedisValue[])[]> {
    const [survivor = 0, last = 0] = listOthers(node);
    const writers = await startWriters(name, [node, survivor, last].map(getPort));
    try {
      await waitForProgress(writers);
      await injectFault();
      await waitForProgress(writers);
    } finally {
      await Promise.all(writers.map((writer) => writer.stop()));
    }
    return Promise.all(
      writers.map(async ({ key, acknowledged }) => {
        // A writer's last write may still be in flight, so only earlier acknowledgements count.
        const expected = [...acknowledged];
        const [, reply] = await ask(survivor, `SELECT ${database}`, `LRANGE ${key} 0 -1`);
        const stored = [reply ?? null].flat();
        expect(stored, key).to.include.members(expected);
        return stored;
      }),
    );
  }

  before(async function () {
    if (!areLibrariesInstalled()) this.skip();
    cluster = await startCluster();
  });
  beforeEach(waitForAllSentinels);
  afterEach(() => {
    for (const client of clients.splice(0)) client.close();
  });
  after(() => (cluster as TestCluster | undefined)?.close());

  it('get replies of the same form as from redis-sentinel, in RESP2 and RESP3', async function () {
    if (spawnSync('redis-sentinel', ['--version']).status !== 0) this.skip();
    const directory = mkdtempSync(join(tmpdir(), 'quorate-sentinel-'));
    // The real sentinel monitors node 1, and listens only on a socket in its working directory.
    const lines = ['port 0', 'unixsocket s', `sentinel monitor mymaster 127.0.0.1 ${getPort(1)} 1`];
    for (const node of [2, 3])
      lines.push(
        `sentinel known-sentinel mymaster 127.0.0.1 ${getPort(node)} ${String(node).repeat(40)}`,
      );
    writeFileSync(join(directory, 'sentinel.conf'), lines.join('\n'));
    const child = spawn('redis-sentinel', ['sentinel.conf'], { cwd: directory });
    const closed = once(child, 'close');
    let output = '';
    child.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()));
    const connections: RawConnection[] = [];
    try {
      await waitFor(
        () => output,
        () => output.includes('+monitor'),
      );
      connections.push(
        RawConnection.toPort(getPort(1)),
        new RawConnection(connect(join(directory, 's'))),
      );
      const send = (text: string): Promise<readonly string[]> =>
        Promise.all(
          connections.map(async (each) => {
            const reply = await each.send(text.split(' ').map((word) => Buffer.from(word)));
            // Ids, times and the state of links differ, so only the names and types of fields count.
            return reply
              .toString()
              .replace(
                /\$\d+\r\n([\da-f]*|(master|sentinel),disconnected|master|sentinel)\r\n/g,
                'value ',
              );
          }),
        );
      const named = ['get-master-addr-by-name', 'master', 'replicas', 'slaves', 'sentinels'];
      const calls = named.flatMap((name) => [`${name} mymaster`, `${name} other`, name]);
      for (const version of [2, 3]) {
        await send(`HELLO ${version}`);
        for (const call of [...calls, 'masters', 'masters mymaster']) {
          const [ours, theirs] = await send(`SENTINEL ${call}`);
          expect(ours, `RESP${version} ${call}`).to.equal(theirs);
        }
      }
    } finally {
      for (const connection of connections) connection.close();
      child.kill();
      await closed;
      rmSync(directory, { recursive: true });
    }
  });

  itAtFullSize('carry on when their node stops, and no write is lost or repeated', async () => {
    const [node = 0] = listOthers(await cluster.leaderOf('any'));
    for (const stored of await writeThrough('stop', node, () => cluster.stop(node)))
      expect(stored).to.deep.equal([...new Set(stored)]);
    await cluster.restart(node);
  });

  it('carry on when their node is killed, and clients of other nodes stay connected', async () => {
    const node = await cluster.leaderOf('any');
    const [other = 0] = listOthers(node);
    const [bystander, subscriber] = [open(other), open(other)];
    await subscriber.ask('SUBSCRIBE +switch-master');
    const message = subscriber.reply();
    await writeThrough('kill', node, () => cluster.kill(node));
    const event = `mymaster 127.0.0.1 ${getPort(node)} 127.0.0.1 ${getPort(other)}`;
    expect(await message).to.deep.equal(['message', '+switch-master', event]);
    expect(await bystander.askAll([getAddress, 'ROLE'])).to.deep.equal([
      ['127.0.0.1', String(getPort(other))],
      ['master', 0, []],
    ]);
    await cluster.restart(node);
  });

  it('carry on when their node is cut off, which names itself again after the partition', async () => {
    const node = await cluster.leaderOf('any');
    const [subscriber, blocked] = [open(node), open(node)];
    await subscriber.ask('SUBSCRIBE news');
    void blocked.ask('BLPOP jobs 0');
    await writeThrough('partition', node, async () => {
      await cluster.partition([node]);
      await waitFor(
        () => 'the subscriber or the blocked client is still connected',
        () => subscriber.socket.readableEnded && blocked.socket.readableEnded,
      );
    });
    const [address, master] = await ask(node, getAddress, 'SENTINEL master mymaster');
    expect(address).to.equal(null);
    expect(master).to.include('s_down,master');
    // New clients pass over the first sentinel of their list.
    const sentinelRootNodes = [node, ...listOthers(node)].map((id) => ({
      host: '127.0.0.1',
      port: getPort(id),
    }));
    const late = createSentinel({ name: 'mymaster', sentinelRootNodes });
    await late.on('error', () => undefined).connect();
    expect(await late.set('late', '1').finally(() => late.destroy())).to.equal('OK');
    await cluster.heal();
    await waitForAllSentinels();
  });
});

describe('a node with --stop-delay-ms', function () {
  this.timeout(60_000);

  it('closes its plain connections at once, and serves new ones without naming a master', async () => {
    const serverOptions = {
      'stop-delay-ms': 20_000,
      'redis-sentinel-name': 'jobs',
      'redis-plain-announce': 'db.example.com:16379',
    };
    const cluster = await startCluster({ nodes: 1, serverOptions });
    const port = parsePort(cluster.nodes[0]?.redisPlainAddress ?? '');
    const commands = ['INCR count', 'SENTINEL get-master-addr-by-name jobs', getAddress];
    const clients = [new RedisClient(port)];
    try {
      expect(await clients[0]?.askAll(commands)).to.deep.equal([
        1,
        ['db.example.com', '16379'],
        null,
      ]);
      const info = String(await clients[0]?.ask('INFO server'));
      process.kill(Number(/process_id:(\d+)/.exec(info)?.[1]), 'SIGTERM');
      await waitFor(
        () => 'the connection is open',
        () => clients[0]?.socket.readableEnded === true,
      );
      clients.push(new RedisClient(port));
      expect(await clients[1]?.askAll(commands)).to.deep.equal([2, null, null]);
      await cluster.kill(1);
    } finally {
      for (const client of clients) client.close();
      await cluster.close();
    }
  });
});
