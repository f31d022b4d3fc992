import { expect } from 'chai';
import { QuorateClient } from '../../src/client/index.js';
import { Line, type LineOptions } from '../support/line.js';
import { bytes, withNodes } from './support/fake-cluster.js';
import type { FakeNode } from './support/fake-node.js';

const key = bytes('k');

/** Runs with a client that reaches its only node over a slow connection. */
async function overLine(
  options: { readonly batching: boolean } & Omit<LineOptions, 'target'>,
  run: (client: QuorateClient, node: FakeNode, line: Line) => Promise<void>,
): Promise<void> {
  const { batching, ...ofLine } = options;
  await withNodes({}, async ({ node }) => {
    const line = await Line.open({ target: node.endpoint, ...ofLine });
    const client = new QuorateClient({ endpoints: [line.endpoint], batching, timeoutMs: 40_000 });
    try {
      await run(client, node, line);
    } finally {
      client.close();
      await line.close();
    }
  });
}

for (const batching of [true, false])
  describe(`a client on a slow connection, sending ${batching ? 'batches' : 'single calls'}`, () => {
    const gets = (node: FakeNode): number =>
      batching ? node.batches.length : node.unary.filter(({ method }) => method === 'Get').length;

    it('does not drop the connection while a long reply is still arriving', () =>
      overLine({ batching, bytesPerSecond: 1_000_000 }, async (client, node) => {
        node.store.values.set('k', 'v'.repeat(4_500_000));
        const { kv } = await client.get({ key });
        expect(kv?.value).to.have.length(4_500_000);
        expect(gets(node)).to.equal(1);
      })).timeout(60_000);

    it('replaces a connection that dies silently, and applies the write once', () =>
      overLine({ batching }, async (client, node, line) => {
        await client.increment({ key, delta: 1 });
        line.forgetConnections();
        expect((await client.increment({ key, delta: 1 })).value).to.equal(2);
        expect(node.store.values.get('k')).to.equal('2');
      })).timeout(60_000);
  });
