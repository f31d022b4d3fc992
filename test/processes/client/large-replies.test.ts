import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import { createCodec } from '../../../proto/definitions.js';
import type { GetReply, GetRequest, PutReply, PutRequest } from '../../../proto/messages.js';
import { bytes, withCluster } from '../support/fixture.js';

const length = 40;
const value = Buffer.alloc(1_000_000, 'v');

/** A plain gRPC client that sends each request as a unary RPC, over one connection. */
class PlainClient {
  private readonly client: Client;

  constructor(address: string) {
    this.client = new Client(address, credentials.createInsecure(), {
      'grpc.use_local_subchannel_pool': 1,
      'grpc-node.flow_control_window': 8 * 1024 * 1024,
    });
  }

  get(key: string): Promise<GetReply> {
    return this.call<GetRequest, GetReply>('Get', { key: bytes(key) });
  }

  put(key: string): Promise<PutReply> {
    return this.call<PutRequest, PutReply>('Put', { key: bytes(key), value: bytes('x') });
  }

  close(): void {
    this.client.close();
  }

  private call<Q extends object, R extends object>(method: string, request: Q): Promise<R> {
    const [asked, answered] = [`${method}Request`, `${method}Reply`];
    return new Promise((resolve, reject) => {
      this.client.makeUnaryRequest(
        `/quorate.v1.KV/${method}`,
        (message: Q) => Buffer.from(createCodec<Q>(`quorate.v1.${asked}`).encode(message)),
        (reply) => createCodec<R>(`quorate.v1.${answered}`).decode(reply),
        request,
        { deadline: Date.now() + 30_000 },
        (error, reply) => {
          if (reply === undefined) reject(error ?? new Error('no reply'));
          else resolve(reply);
        },
      );
    });
  }
}

describe('large replies', function () {
  this.timeout(90_000);

  for (const http2 of ['node', 'lean']) {
    it(`all arrive when many are requested at once, also through a forwarding node, which still serves puts, --http2 ${http2}`, () =>
      withCluster({ nodes: 2, replicas: 1, flags: { http2 } }, async ({ cluster, client }) => {
        await client.put({ key: bytes('large'), value });
        // One of the two nodes hosts the shard, and the other forwards every request.
        for (const { clientAddress } of cluster.nodes) {
          const [reader, stranger] = [
            new PlainClient(clientAddress),
            new PlainClient(clientAddress),
          ];
          const reads = Array.from({ length }, () => reader.get('large'));
          const puts = Array.from({ length }, (_, n) => stranger.put(`small ${n}`));
          const replies = await Promise.all(reads);
          expect(replies.every(({ kv }) => kv?.value.byteLength === value.length)).to.equal(true);
          expect((await Promise.all(puts)).every(({ applied }) => applied)).to.equal(true);
          reader.close();
          stranger.close();
        }
      }));
  }
});
