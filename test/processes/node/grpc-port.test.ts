/**
 * Tests the client port of real nodes: without a temporary directory, with grpcurl, and during a
 * graceful shutdown.
 */
import { execFile, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { Client, credentials, status, type ServiceError } from '@grpc/grpc-js';
import { expect } from 'chai';
import { LocalCluster, type LocalNode } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { rpc } from '../../../src/wire/rpc.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, followerOf, text } from '../support/fixture.js';
import { warmHosts } from '../support/node-hosts.js';

const inFlight = 8;

/**
 * Increments a key until the node closes the Pipeline stream. Returns the number of acknowledged
 * increments.
 */
async function incrementByPipeline(node: LocalNode, onReply: () => void): Promise<number> {
  const client = new Client(node.clientAddress, credentials.createInsecure());
  const { path, request, reply } = rpc.pipeline;
  const batch = request.encode({ operations: [{ increment: { key: bytes('grpc'), delta: 1 } }] });
  let confirmed = 0;
  // grpc-js emits an error before the replies that are still in its buffer, so they are counted as they are decoded.
  const call = client.makeBidiStreamRequest(
    path,
    () => Buffer.from(batch),
    (encoded) => (confirmed += reply.decode(encoded).results?.[0]?.increment ? 1 : 0),
  );
  call.on('data', () => {
    onReply();
    call.write({});
  });
  for (let n = 0; n < inFlight; n++) call.write({});
  const [error] = (await once(call, 'error')) as [ServiceError];
  client.close();
  expect(error.code).to.equal(status.UNAVAILABLE);
  expect(error.details).to.contain('were not applied');
  return confirmed;
}

/**
 * Increments a key through the plain Redis port until the node disconnects. Returns the number of
 * acknowledged increments.
 */
async function incrementByRedis(node: LocalNode, onReply: () => void): Promise<number> {
  const client = new RedisClient(Number(node.redisPlainAddress?.split(':').at(-1)));
  let confirmed = 0;
  const send = (): void => {
    void client.ask('INCR redis').then((reply) => {
      if (typeof reply === 'number') confirmed += 1;
      onReply();
      if (client.socket.writable) send();
    });
  };
  for (let n = 0; n < inFlight; n++) send();
  // A write that follows the node's close fails, and the socket then closes without an 'end' event.
  await new Promise((resolve) => client.socket.on('end', resolve).on('close', resolve));
  client.close();
  return confirmed;
}

describe('the client port of nodes without a temporary directory', function () {
  this.timeout(90_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: QuorateClient;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const environment = { TMPDIR: join(directory, 'missing') };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 3,
      directory,
      basePort: 0,
      redis: true,
      environment,
    });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  });
  after(async () => {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('describes its services to grpcurl, which checks its health', async function () {
    if (spawnSync('grpcurl', ['-version']).status !== 0) return this.skip();
    const grpcurl = async (what: string): Promise<string> =>
      (await promisify(execFile)('grpcurl', ['-plaintext', cluster.node(1).clientAddress, what]))
        .stdout;
    expect(await grpcurl('describe')).to.contain('quorate.v1.KV is a service');
    expect(await grpcurl('grpc.health.v1.Health/Check')).to.contain('"status"');
    expect(await grpcurl('grpc.health.v1.Health/List')).to.contain('"quorate.v1.KV"');
  });

  for (const http2 of ['lean', 'node'])
    it(`keeps serving during --stop-delay-ms, and then replies to every applied write, --http2 ${http2}`, async () => {
      const node = cluster.node(await followerOf(cluster));
      const readiness = (): Promise<number | undefined> =>
        fetch(`http://${node.httpAddress}/readyz`).then(
          (response) => response.status,
          () => undefined,
        );
      await cluster.terminate(node.node);
      cluster.startNode(node.node, { http2, 'stop-delay-ms': '1000' });
      await cluster.waitFor('the node is ready', 30_000, async () => (await readiness()) === 200);
      for (const key of ['grpc', 'redis']) await client.delete({ key: bytes(key) });

      const replying = new Set<string>();
      const bothReply = (): Promise<void> => {
        replying.clear();
        return cluster.waitFor('replies', 20_000, () => Promise.resolve(replying.size === 2));
      };
      const byGrpc = incrementByPipeline(node, () => replying.add('grpc'));
      let isStopping = false;
      const byEarlyRedis = incrementByRedis(node, () => isStopping || replying.add('redis'));
      await bothReply();
      isStopping = true;
      const stopped = cluster.terminate(node.node);
      await cluster.waitFor('it is not ready', 20_000, async () => (await readiness()) === 503);
      // The node closes the plain connections that it has, but still serves new ones.
      const byLateRedis = incrementByRedis(node, () => replying.add('redis'));
      await bothReply();
      await stopped;

      const applied = await Promise.all(
        ['grpc', 'redis'].map((key) => client.get({ key: bytes(key) })),
      );
      const confirmed = [await byGrpc, (await byEarlyRedis) + (await byLateRedis)];
      expect(confirmed).to.deep.equal(applied.map(({ kv }) => Number(text(kv?.value))));
      cluster.startNode(node.node);
      await cluster.waitUntilReady(30_000);
    });
});
