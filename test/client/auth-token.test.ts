import { expect } from 'chai';
import { once } from 'node:events';
import { createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { QuorateClient } from '../../src/client/index.js';
import { until } from './support/fake-cluster.js';

const key = Buffer.from('a');

describe('the auth token of a client', () => {
  it('sends the auth token with every RPC, stream and topology watch', async () => {
    const seen = new Map<string, unknown>();
    const server = createServer((request, response) => {
      seen.set(request.url, request.headers.authorization);
      response.writeHead(200, { 'grpc-status': '3' }).end();
    }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const { port } = server.address() as AddressInfo;
    const options = { endpoints: [`127.0.0.1:${port}`], timeoutMs: 5000, token: 'qt-1-secret' };
    const clients = [true, false].map((batching) => new QuorateClient({ ...options, batching }));
    const ended = Promise.allSettled(clients.map((client) => client.get({ key })));
    try {
      await until('calls of three kinds', () => seen.size === 3);
      expect([...seen.keys()].sort()).to.deep.equal([
        '/quorate.v1.KV/Get',
        '/quorate.v1.KV/Pipeline',
        '/quorate.v1.Topology/Watch',
      ]);
      expect(new Set(seen.values())).to.deep.equal(new Set(['Bearer qt-1-secret']));
    } finally {
      for (const client of clients) client.close();
      server.close();
      await ended;
    }
  });

  it('rejects a token that is not a valid header value, without revealing it', () => {
    const token = 'qt-1-secret\n';
    expect(() => new QuorateClient({ endpoints: ['127.0.0.1:1'], token })).to.throw(
      RangeError,
      /^token must have neither spaces nor special characters$/,
    );
  });
});
