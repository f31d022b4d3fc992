/** Tests what the nodes of a real cluster agree on for their Redis clients: the scripts, and one master. */
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { freePorts, parsePort } from '../../../src/testing/ports.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { startCluster, type RunningCluster } from '../support/fixture.js';

const waitMsMax = 60_000;

async function ask(port: number, ...commands: readonly string[]): Promise<readonly RedisValue[]> {
  const client = new RedisClient(port);
  return client.askAll(commands).finally(() => client.close());
}

describe('three nodes with a plain port and a Sentinel port', function () {
  this.timeout(5 * waitMsMax);
  let running: RunningCluster;
  let sentinelPorts: readonly number[];

  const getPlainPort = (id: number): number =>
    parsePort(running.cluster.node(id).redisPlainAddress ?? '');
  const getSentinelPort = (id: number): number => sentinelPorts[id - 1] ?? NaN;

  /** Waits until the sentinels of these nodes name the same one of them, and returns its id. */
  async function waitForMaster(ids: readonly number[]): Promise<number> {
    let master: number | undefined;
    await running.cluster.waitFor('one master', waitMsMax, async () => {
      const command = 'SENTINEL get-master-addr-by-name mymaster';
      const replies = await Promise.all(ids.map((id) => ask(getSentinelPort(id), command)));
      const names = (id: number) => (reply: unknown) =>
        String(reply) === `127.0.0.1,${getPlainPort(id)}`;
      master = ids.find((id) => replies.every(names(id)));
      return master !== undefined;
    });
    return master ?? NaN;
  }

  /** Waits until all nodes find a script. They leave out a node that has just been down or slow. */
  const waitForScript = (hash: RedisValue | undefined): Promise<void> =>
    running.cluster.waitFor('the script on all nodes', waitMsMax, async () => {
      const command = `SCRIPT EXISTS ${String(hash)}`;
      const replies = await Promise.all([1, 2, 3].map((id) => ask(getPlainPort(id), command)));
      return String(replies) === '1,1,1';
    });

  before(async () => {
    sentinelPorts = await freePorts(3);
    const nodeEnvironment = (id: number) => ({
      QUORATE_REDIS_SENTINEL_ADDRESS: `127.0.0.1:${getSentinelPort(id)}`,
    });
    running = await startCluster({ shards: 4, redis: true, nodeEnvironment });
  });
  after(() => running.stop());

  it('know a script of EVAL on every plain port, but on no other cluster port', async () => {
    const source = 'return(41)';
    const [hash] = await ask(
      getPlainPort(1),
      `EVAL return(redis.sha1hex(ARGV[1])) 0 ${source}`,
      `EVAL ${source} 0`,
    );
    await waitForScript(hash);
    const clusterPort = parsePort(running.cluster.node(2).redisAddress ?? '');
    expect(await ask(clusterPort, `SCRIPT EXISTS ${String(hash)}`)).to.eql([[0]]);
    expect(await ask(getPlainPort(2), `EVALSHA ${String(hash)} 1 key`)).to.eql([41]);
  });

  it('run a loaded script by its hash through every node and leader, until it is flushed', async () => {
    const [hash] = await ask(getPlainPort(1), "SCRIPT LOAD return(redis.call('incr',KEYS[1]))");
    await waitForScript(hash);
    const calls = Array.from({ length: 20 }, (_, n) => `EVALSHA ${String(hash)} 1 key${n}`);
    for (const id of [1, 2]) {
      await running.cluster.kill(id);
      running.cluster.startNode(id);
      await running.cluster.waitUntilReady(waitMsMax);
      await waitForScript(hash);
      expect(await ask(getPlainPort(id), ...calls)).to.eql(calls.map(() => id));
    }
    await ask(getPlainPort(2), 'SCRIPT FLUSH');
    await running.cluster.waitFor('no script on any node', waitMsMax, async () => {
      const replies = await Promise.all([1, 2, 3].map((id) => ask(getPlainPort(id), ...calls)));
      return replies.flat().every((reply) => String(reply).startsWith('-NOSCRIPT'));
    });
  });

  it('answer as a Redis Sentinel, and serve no data there', async () => {
    const [info, hello, role, get] = await ask(
      getSentinelPort(1),
      'INFO',
      'HELLO',
      'ROLE',
      'GET key',
    );
    expect(info).to.include('redis_mode:sentinel').and.not.include('role:master');
    expect(String(hello)).to.include('mode,sentinel');
    expect(role).to.eql(['sentinel', ['mymaster']]);
    expect(get).to.match(/^-ERR unknown command/);
    expect((await ask(getPlainPort(1), 'INFO server'))[0]).to.include('redis_mode:standalone');
  });

  it('name one master, and move a client to another when it is killed', async () => {
    const master = await waitForMaster([1, 2, 3]);
    const others = [1, 2, 3].filter((id) => id !== master);
    const sentinels = others.map((id) => ({ host: '127.0.0.1', port: getSentinelPort(id) }));
    const client = new Redis({ name: 'mymaster', sentinels, maxRetriesPerRequest: null });
    // The kill breaks the connection, and ioredis then reconnects.
    client.on('error', () => undefined);
    try {
      await client.set('stock', 5);
      await running.cluster.kill(master);
      await waitForMaster(others);
      // The gRPC client waits until the key's shard has a leader again.
      await running.client.get({ key: Buffer.from('stock') });
      expect(await client.get('stock')).to.equal('5');
    } finally {
      client.disconnect();
    }
  });
});
