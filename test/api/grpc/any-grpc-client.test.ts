/** Tests the requests that gRPC clients in other languages send, and plain HTTP requests. */
import { gzipSync } from 'node:zlib';
import { Client, credentials, Metadata, status, type ServiceError } from '@grpc/grpc-js';
import { expect } from 'chai';
import { createCodec } from '../../../proto/definitions.js';
import type { PutReply, PutRequest } from '../../../proto/messages.js';
import { BatchPipeline } from '../../../src/api/services/batch-pipeline.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { defaultLimits } from '../../../src/config/limits.js';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import { KvError } from '../../../src/runtime/errors.js';
import { systemClock } from '../../../src/runtime/clock.js';
import {
  connectTo,
  endpointKinds,
  framed,
  openPort,
  RawCall,
  type TestPort,
} from '../client-port.js';
import { data, frame, hello, RawPeer, requestBlock, WHOLE } from '../http2/raw-peer.js';

const requests = createCodec<PutRequest>('quorate.v1.PutRequest');
const replies = createCodec<PutReply>('quorate.v1.PutReply');
const putPath = '/quorate.v1.KV/Put';
const HEADERS = 1;

/**
 * Replies with the length of the value. A key that is a word causes an error that repeats that word
 * many times.
 */
const put: UnaryMethod = (bytes, _call, done) => {
  const { key, value } = requests.decode(bytes);
  if (key.byteLength > 1) {
    const message = Buffer.from(key).toString('utf8').repeat(10_000);
    done(new KvError(message, { code: 'KV_INVALID', outcome: 'notApplied' }), undefined);
  } else done(undefined, replies.encode({ applied: true, revision: value.byteLength }));
};

const terms = { limits: defaultLimits, clock: systemClock, deadlines: new Deadlines(systemClock) };

function sendPut(
  client: Client,
  request: PutRequest,
  metadata = new Metadata(),
): Promise<PutReply> {
  return new Promise((resolve, reject) => {
    client.makeUnaryRequest(
      putPath,
      (message: PutRequest) => Buffer.from(requests.encode(message)),
      (bytes) => replies.decode(bytes),
      request,
      metadata,
      (error: ServiceError | null, reply?: PutReply) => {
        if (reply === undefined) reject(error ?? new Error('no reply'));
        else resolve(reply);
      },
    );
  });
}

for (const kind of endpointKinds) {
  describe(`third-party gRPC clients on the ${kind} endpoint`, () => {
    let port: TestPort;
    before(async () => {
      port = await openPort({
        kind,
        unaryMethods: new Map([[putPath, put]]),
        limits: { requestBytesMax: 100_000 },
        streamMethods: {
          pipeline: (batches, sink) =>
            new BatchPipeline(
              terms,
              (_request, _call, done) => {
                done({ results: [] });
              },
              sink,
            ).serve(batches),
        },
      });
    });
    after(() => port.close());

    const connect = (options = {}): Client =>
      new Client(`127.0.0.1:${port.port}`, credentials.createInsecure(), {
        'grpc.use_local_subchannel_pool': 1,
        ...options,
      });

    async function post(body: Uint8Array, headers = {}, path = putPath): Promise<RawCall> {
      const session = connectTo(port.port);
      const call = new RawCall(session, path, body, headers);
      await call.closed;
      session.destroy();
      return call;
    }

    for (const [name, algorithm] of [
      ['deflate', 1],
      ['gzip', 2],
    ] as const)
      it(`accepts requests compressed with ${name}`, async () => {
        const client = connect({ 'grpc.default_compression_algorithm': algorithm });
        const request = { key: Buffer.from('k'), value: Buffer.alloc(50_000) };
        expect((await sendPut(client, request)).revision).to.equal(50_000);
        client.close();
      });

    it('reports the supported compression, and applies the size limit to uncompressed bytes', async () => {
      const large = gzipSync(Buffer.alloc(200_000));
      const unknown = await post(framed(large, 1), { 'grpc-encoding': 'snappy' });
      expect(unknown.status).to.equal(String(status.UNIMPLEMENTED));
      const tooLarge = await post(framed(large, 1), { 'grpc-encoding': 'gzip' });
      const damaged = await post(framed(Buffer.from('no gzip'), 1), { 'grpc-encoding': 'gzip' });
      const statuses = [tooLarge, damaged].map((call) => Number(call.status));
      // grpc-js decompresses messages itself, and has its own statuses for these errors.
      if (kind === 'grpc-js') {
        expect(statuses).to.deep.equal([status.RESOURCE_EXHAUSTED, status.INTERNAL]);
        return;
      }
      expect(statuses).to.deep.equal([status.INVALID_ARGUMENT, status.INTERNAL]);
      expect(unknown.headers['grpc-accept-encoding']).to.equal('identity,deflate,gzip');
      expect(tooLarge.headers['grpc-message']).to.match(/more than 100000 bytes/);
    });

    it('echoes the batch id chosen by the client, up to 2^64 - 1', async () => {
      for (const id of [1n, 2n ** 53n - 1n, 2n ** 53n + 1n, 2n ** 64n - 1n]) {
        const field = Buffer.concat([Buffer.of(0x10), varint(id)]);
        const client = connect();
        const stream = client.makeBidiStreamRequest(
          '/quorate.v1.KV/Pipeline',
          (bytes: Buffer) => bytes,
          (bytes) => bytes,
        );
        const reply = new Promise<Buffer>((resolve, reject) => {
          stream.on('data', resolve).on('error', reject);
        });
        stream.write(field);
        expect((await reply).includes(field), String(id)).to.equal(true);
        stream.end();
        client.close();
      }
    });

    it('keeps error trailers within 8 KiB, whatever the error message contains', async () => {
      for (const word of ['word', 'ünï%']) {
        const call = await post(
          framed(requests.encode({ key: Buffer.from(word), value: Buffer.of() })),
        );
        const bytes = Object.entries(call.headers).map(
          ([name, value]) => `${name}${String(value)}`,
        );
        expect(call.status).to.equal(String(status.INVALID_ARGUMENT));
        expect(bytes.join('').length).to.be.below(8000);
      }
    });

    it('accepts duplicate metadata headers', async () => {
      const body = framed(Buffer.alloc(0));
      const peer = await RawPeer.connect(port.port, hello);
      const fields = [
        [':authority', 'localhost'],
        ['content-type', 'application/grpc'],
        ['te', 'trailers'],
        ['authorization', 'a'],
        ['authorization', 'b'],
      ] as const;
      const block = requestBlock('/grpc.health.v1.Health/Check', fields);
      peer.send(frame(HEADERS, WHOLE, 1, block), data(1, body));
      await peer.until('answered', () => peer.isAnswered(1) || peer.resetOf(1) !== undefined);
      expect(peer.isAnswered(1)).to.equal(true);
      peer.close();
    });

    it('tells the client to stop sending when the reply precedes the end of the request', async () => {
      for (const path of [putPath, '/quorate.v1.KV/NoSuchMethod']) {
        const peer = await RawPeer.connect(port.port, hello);
        const fields = [
          [':authority', 'localhost'],
          ['content-type', 'application/grpc'],
          ['te', 'trailers'],
          ['grpc-timeout', 'soon'],
        ] as const;
        peer.send(frame(HEADERS, WHOLE, 1, requestBlock(path, fields)));
        await peer.until('answered', () => peer.isAnswered(1));
        await peer.until('reset', () => peer.resetOf(1) !== undefined);
        expect(peer.resetOf(1), path).to.equal(0);
        peer.close();
      }
    });

    it('answers non-gRPC requests with an HTTP error status', async () => {
      const json = await post(Buffer.from('{}'), { 'content-type': 'application/json' });
      expect(json.headers[':status']).to.equal(415);
      const wrong = await post(framed(Buffer.alloc(0)), { ':method': 'PUT' });
      expect(wrong.headers[':status']).to.equal(405);
    });
  });
}

function varint(value: bigint): Buffer {
  const bytes: number[] = [];
  for (let rest = value; ; rest >>= 7n) {
    if (rest < 128n) return Buffer.from([...bytes, Number(rest)]);
    bytes.push(Number(rest & 127n) | 128);
  }
}
