import { once } from 'node:events';
import { createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { Forwarder, type BlockingControl } from '../../../src/router/forwarding/forwarder.js';
import { Call } from '../../../src/shard/base/call.js';
import { waitUntil } from '../../api/client-port.js';
import { ManualClock } from '../../support/manual-clock.js';

describe('blocking Redis commands (such as BLPOP) that are forwarded to another node', function () {
  this.timeout(30_000);

  it('block neither each other nor other requests, and one can be cancelled while all are blocked', async () => {
    const bodies: string[] = [];
    // This leader never answers.
    const server = createServer({ settings: { maxConcurrentStreams: 1024 } });
    server.on('stream', (stream) => {
      stream.on('error', () => undefined);
      stream.on('data', (frame: Buffer) => bodies.push(frame.subarray(5).toString()));
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    const forwarder = new Forwarder(new ManualClock(), { clusterId: '', identity: '' });
    let answered = 0;
    const forward = (body: string, blocking?: BlockingControl): void => {
      const call = new Call(60_000);
      const request = {
        node: undefined,
        address,
        path: '/test',
        request: Buffer.from(body),
        call,
        blocking,
      };
      forwarder.forward(request, () => answered++);
    };
    try {
      const endings = Array.from({ length: 1030 }, () => new AbortController());
      for (const [n, { signal }] of endings.entries())
        forward('wait', { signal, encodeUnblockRequest: () => Buffer.from(`end ${n}`) });
      await waitUntil('all waits', () => bodies.length === endings.length);
      forward('put');
      endings[7]?.abort();
      await waitUntil('both calls', () => bodies.length === endings.length + 2);
      expect(bodies.slice(-2)).to.deep.equal(['put', 'end 7']);
      expect(answered).to.equal(0);
    } finally {
      forwarder.close();
      server.close();
      await once(server, 'close');
    }
  });
});
