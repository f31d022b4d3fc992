import { expect } from 'chai';
import { PassThrough } from 'node:stream';
import { formatDumpLine, loadDump } from '../../src/cli/kv/load-dump.js';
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
});
