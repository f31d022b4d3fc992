/** Tests shards whose log times permanently differ by hours. */
import { expect } from 'chai';
import { OutcomeCode, type ErrorDetail, type PutRequest } from '../../proto/messages.js';
import { slotCount, slotOf } from '../../src/slots/slot.js';
import { bytes, errorOf, until, withNodes, type FakeCluster } from './support/fake-cluster.js';
import { refusal, text, type FakeNode } from './support/fake-node.js';

const half = slotCount / 2;
const hourMs = 3_600_000;
const limit = 60_000;

/** Validates a write against the shard's own log time, like a real shard. */
function judge(node: FakeNode, { session }: PutRequest): ErrorDetail | undefined {
  const size = (session?.notAfterMs ?? 0) - node.logTimeMs();
  if (size > limit) return refusal('KV_INVALID', { limit, size });
  return size < 0 ? refusal('KV_SESSION_EXPIRED', { outcome: OutcomeCode.UNKNOWN }) : undefined;
}

/** Creates a shard on each node, and returns the keys of rejected writes in order. */
function makeShards({ nodes }: FakeCluster): string[] {
  const refused: string[] = [];
  const infos = nodes.map(({ endpoint }, n) => ({
    nodeId: n + 1,
    peerAddress: '',
    clientAddress: endpoint,
    labels: [],
    weight: 100,
    state: 'up',
    stateSinceMs: 0,
  }));
  const shards = infos.map(({ nodeId }) => ({
    shardId: nodeId,
    replicas: [nodeId],
    nodes: [nodeId],
    replication: 1,
  }));
  const slots = shards.map(({ shardId }) => ({
    first: (shardId - 1) * half,
    last: shardId * half - 1,
    shardId,
    epoch: 1,
  }));
  for (const node of nodes) {
    Object.assign(node, { version: 1, nodes: infos, shards, slots });
    const verdict = (put: PutRequest): ErrorDetail | undefined => {
      const error = judge(node, put);
      if (error !== undefined) refused.push(text(put.key));
      return error;
    };
    node.onUnary = ({ method, request }) =>
      method === 'Put' ? verdict(request as PutRequest) : undefined;
    node.onBatch = (call) => {
      const { operations = [] } = call.request;
      call.reply(
        operations.map((operation) => {
          const error = operation.put ? verdict(operation.put) : undefined;
          return error === undefined ? node.store.run(operation) : { error };
        }),
      );
    };
  }
  return refused;
}

/** Returns key names that belong to a shard. */
const keysOf = (shard: number, count: number): string[] => {
  const keys: string[] = [];
  for (let n = 0; keys.length < count; n++)
    if (Math.floor(slotOf(bytes(`k${n}`)) / half) === shard - 1) keys.push(`k${n}`);
  return keys;
};

describe('a client that writes to two shards whose replicated clocks are far apart', () => {
  for (const batching of [true, false])
    it(`D21: both shards accept writes in ${batching ? 'batches' : 'single calls'}, after at most one rejection`, () =>
      withNodes({ nodes: 2, batching }, async (cluster) => {
        const { client, nodes, store } = cluster;
        const [fast, slow] = nodes;
        const [[a = '', b = ''], [c = '', d = '', e = '']] = [keysOf(1, 2), keysOf(2, 3)];
        const refused = makeShards(cluster);
        const put = (key: string): Promise<unknown> =>
          client.put({ key: bytes(key), value: bytes('v') });
        if (fast === undefined || slow === undefined) throw new RangeError('two nodes');
        let aheadMs = 2 * hourMs;
        fast.logTimeMs = () => Date.now() + aheadMs;
        // Once the client has the slot map, each node receives only the requests for its own shard.
        const asked = (node: FakeNode): number => node.batches.length + node.unary.length;
        await client.get({ key: bytes(a) });
        const before = asked(slow);
        while (asked(slow) < before + 4) await client.get({ key: bytes(c) });
        await until('a watch', () => nodes.some(({ watchers }) => watchers.size > 0));

        for (const key of [a, c, b, d]) await put(key);
        expect(store.applied).to.deep.equal([a, c, b, d].map((key) => `put ${key}`));
        expect(refused).to.deep.equal([c]);

        // The lagging shard is now ahead, so it rejects the write as expired.
        aheadMs = 0;
        slow.logTimeMs = () => Date.now() + 3 * hourMs;
        await put(e);
        await put(a);
        expect(store.applied.slice(4)).to.deep.equal([`put ${e}`, `put ${a}`]);
        expect(refused).to.deep.equal([c, e, a]);
      }));
});

describe('a client that has missed an hour', () => {
  const request = { key: bytes('k'), value: bytes('v') };

  for (const batching of [true, false])
    it(`resends an expired write in ${batching ? 'a batch' : 'a single call'}`, () =>
      withNodes({ nodes: 2, batching }, async (cluster) => {
        const { client, nodes, store } = cluster;
        const refused = makeShards(cluster);
        await client.put(request);
        for (const node of nodes) node.logTimeMs = () => Date.now() + hourMs;
        await client.put(request);
        expect([store.applied, refused]).to.deep.equal([['put k', 'put k'], ['k']]);
      }));

  /** Fails a put's first attempt with `first`, and its second as expired. A third would succeed. */
  const expectFailure = (
    first: 'KV_UNKNOWN_OUTCOME' | 'KV_SESSION_EXPIRED',
    outcome: string,
  ): Promise<void> =>
    withNodes({ batching: false }, async ({ client, node }) => {
      const codes = [first, 'KV_SESSION_EXPIRED' as const];
      node.onUnary = ({ method }) => {
        const code = method === 'Put' ? codes.shift() : undefined;
        return code && refusal(code, { outcome: OutcomeCode.UNKNOWN });
      };
      const error = await errorOf(client.put(request));
      expect(error).to.include({ code: 'KV_SESSION_EXPIRED', outcome });
    });

  it('D244: does not resend an expired write that an earlier attempt may have applied', () =>
    expectFailure('KV_UNKNOWN_OUTCOME', 'unknown'));

  it('resends an expired write only once', () => expectFailure('KV_SESSION_EXPIRED', 'notApplied'));
});
