import { expect } from 'chai';
import { PassThrough, Readable } from 'node:stream';
import { formatDumpLine, loadDump } from '../../src/cli/kv/load-dump.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { bytes, withNodes } from '../client/support/fake-cluster.js';

describe('kv load', () => {
  it('fails with the error of a batch while it waits for more input', () =>
    withNodes({}, async ({ client }) => {
      const part = { type: 'list', number: 2, isLast: true } as const;
      const items = [
        { key: bytes('list'), value: bytes(''), type: 'list', part },
        // This line does not fit the first batch, and so starts it.
        { key: bytes('large'), value: Buffer.alloc(600_000, 'v') },
      ];
      const input = new PassThrough();
      input.write(items.map((item) => `${formatDumpLine(item)}\n`).join(''));
      expect(await loadDump(client, input).catch(String)).to.contain('part 2 does not follow');
    }));

  it('converts an expiry to a TTL below cluster level 4, which has no Redis commands', () =>
    withNodes({}, async ({ client, node }) => {
      node.logTimeMs = () => Date.now();
      const item = { key: bytes('k'), value: bytes('v'), expiresAtMs: Date.now() + 3_600_000 };
      await loadDump(client, Readable.from([bytes(formatDumpLine(item))]));
      expect(node.batches.flatMap((batch) => batch.operations ?? [])[0]?.put?.ttlMs).to.be.above(0);
    }));

  it("converts an expiry to a TTL if the cluster's log time is ahead of the wall clock", () =>
    withNodes({}, async ({ client, node }) => {
      const hourMs = 3_600_000;
      Object.defineProperty(node, 'topology', {
        value: { ...node.topology, level: supportedClusterLevel },
      });
      node.logTimeMs = () => Date.now() + hourMs;
      const item = { key: bytes('k'), value: bytes('v'), expiresAtMs: Date.now() + 3 * hourMs };
      await loadDump(client, Readable.from([bytes(formatDumpLine(item))]));
      const operations = node.batches.flatMap((batch) => batch.operations ?? []);
      expect(operations[0]?.put?.ttlMs).to.be.closeTo(2 * hourMs, hourMs / 2);
    }));
});
