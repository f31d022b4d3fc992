/** Tests leases and locks while the client's node is cut off, paused, or the only one within reach. */
import { expect } from 'chai';
import { Socket, type TcpSocketConnectOpts } from 'node:net';
import { connect, type KvConnection } from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { errorOf } from '../../client/support/fake-cluster.js';

const ttlMs = 600_000;

/** Makes connections to all other ports hang, as behind a firewall. Returns a function that undoes this. */
function dropAllExcept(endpoint: string): () => void {
  const original = Reflect.get(Socket.prototype, 'connect');
  Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
    const { port } = args.flat()[0] as TcpSocketConnectOpts;
    const hanging = { host: 'localhost', port, lookup: (): void => undefined };
    return Reflect.apply(
      original,
      this,
      endpoint.endsWith(`:${port}`) ? args : [hanging],
    ) as Socket;
  };
  return () => {
    Socket.prototype.connect = original;
  };
}

describe('leases and locks in an outage', function () {
  this.timeout(120_000);
  let cluster: TestCluster;
  let leader: number;
  let kv: KvConnection;

  async function expectRenewal(client: KvConnection, cutOff?: () => unknown): Promise<void> {
    const { id } = await client.lease({ ttlMs });
    await cutOff?.();
    const { results } = await client.client.renew({ leases: [id] });
    expect(results?.[0]).to.include({ ttlMs });
  }

  before(async () => {
    cluster = await startCluster();
  });
  beforeEach(async () => {
    leader = await cluster.leaderOf('any');
    const { endpoints } = cluster;
    kv = connect({
      endpoints: [...endpoints.slice(leader - 1), ...endpoints.slice(0, leader - 1)],
      timeoutMs: 45_000,
    });
  });
  afterEach(() => {
    kv.close();
  });
  after(() => cluster.close());

  it('renews through a follower if packets to the other nodes are dropped', async () => {
    const follower = cluster.endpoints[leader % 3] ?? '';
    const restore = dropAllExcept(follower);
    const outsider = connect({ endpoints: [follower], timeoutMs: 45_000 });
    try {
      await expectRenewal(outsider);
    } finally {
      restore();
      outsider.close();
    }
  });

  it('renews at the new leader after the first endpoint is isolated', async () => {
    await expectRenewal(kv, () => cluster.partition([leader]));
    await cluster.heal();
  });

  it('frees the locks that were given up in an outage, and those of a disposed connection', async () => {
    const lock = await kv.lock('released', { ttlMs });
    const other = connect({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
    const disposed = await other.lock('disposed', { ttlMs });
    await other[Symbol.asyncDispose]();
    expect(disposed.signal.aborted).to.equal(true);
    expect(await kv.leader('disposed')).to.equal(undefined);
    await Promise.all([1, 2, 3].map((node) => cluster.kill(node)));
    await errorOf(lock.release({ timeoutMs: 100 }));
    await Promise.all([1, 2, 3].map((node) => cluster.restart(node)));
    expect((await kv.lock('released', { ttlMs })).fence).to.be.above(lock.fence);
  });
});
