import { expect } from 'chai';
import { assignClock } from '../../src/client/clock.js';
import { QuorateClient } from '../../src/client/index.js';
import { Line, type LineOptions } from '../support/line.js';
import type { ClientClock } from './support/client-clock.js';
import { bytes, withNodes } from './support/fake-cluster.js';
import type { FakeNode } from './support/fake-node.js';

const key = bytes('k');

/** Runs with a client that reaches its only node over a slow connection. */
async function overLine(
  options: { readonly batching: boolean } & Omit<LineOptions, 'target'>,
  run: (client: QuorateClient, node: FakeNode, line: Line, clock: ClientClock) => Promise<void>,
): Promise<void> {
  const { batching, ...ofLine } = options;
  await withNodes({}, async ({ clock, node }) => {
    const line = await Line.open({ target: node.endpoint, clock, ...ofLine });
    const clientOptions = { endpoints: [line.endpoint], batching, timeoutMs: 40_000 };
    const client = new QuorateClient(assignClock(clientOptions, clock));
    try {
      await run(client, node, line, clock);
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
      overLine({ batching, bytesPerSecond: 1_000_000 }, async (client, node, _line, clock) => {
        node.store.values.set('k', 'v'.repeat(4_500_000));
        const { kv } = await clock.advanceDuring(client.get({ key }));
        expect(clock.monotonicMs()).to.be.at.least(4500);
        expect(kv?.value).to.have.length(4_500_000);
        expect(gets(node)).to.equal(1);
      }));

    it('replaces a connection that dies silently, and applies the write once', () =>
      overLine({ batching }, async (client, node, line, clock) => {
        await client.increment({ key, delta: 1 });
        line.forgetConnections();
        const { value } = await clock.advanceDuring(client.increment({ key, delta: 1 }));
        expect(value).to.equal(2);
        expect(node.store.values.get('k')).to.equal('2');
      }));
  });
