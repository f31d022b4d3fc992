import { connect, constants, type ClientHttp2Session, type IncomingHttpHeaders } from 'node:http2';
import { createServer } from 'node:net';
import { once } from 'node:events';
import { Client, credentials, Metadata, status, type ServiceError } from '@grpc/grpc-js';
import { expect } from 'chai';
import { listen } from '../../../src/api/grpc/listener.js';
import type { StreamMethods } from '../../../src/api/grpc/stream-methods.js';
import { defaultLimits, type ApiLimits } from '../../../src/config/limits.js';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import type { Call } from '../../../src/shard/base/call.js';
import { decodeRequest } from '../../../src/wire/decode-request.js';
import { KvError } from '../../../src/runtime/errors.js';
import { createCodec } from '../../../proto/definitions.js';
import type {
  BatchReply,
  BatchRequest,
  GetReply,
  GetRequest,
  ScanReply,
  ScanRequest,
} from '../../../proto/messages.js';
import { ManualClock } from '../../support/manual-clock.js';
import { kvErrorOf } from '../../support/service-error.js';
import { endpointKinds, openPort, waitUntil } from '../client-port.js';

const getRequest = createCodec<GetRequest>('quorate.v1.GetRequest');
const getReply = createCodec<GetReply>('quorate.v1.GetReply');
const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('utf8');

const limits: ApiLimits = { ...defaultLimits, requestBytesMax: 64 * 1024 };

/** A KV service whose answer depends on the key. The endpoints are under test, not the service. */
class FakeService {
  readonly clock = new ManualClock();
  readonly seen: { deadlineInMs: number; forwarded: boolean }[] = [];
  readonly hanging: Call[] = [];

  readonly get: UnaryMethod = (bytes, call, done) => {
    this.seen.push({
      deadlineInMs: call.deadlineMs - this.clock.monotonicMs(),
      forwarded: call.forwarded,
    });
    let key: string;
    try {
      key = text(decodeRequest({ request: getRequest }, bytes).key);
    } catch (error) {
      done(error as KvError, undefined);
      return;
    }
    if (key === 'refuse') {
      const fields = {
        code: 'KV_NOT_LEADER',
        outcome: 'notApplied',
        leaderNode: 3,
        leaderAddress: 'x:1',
      } as const;
      done(new KvError('ask 100 % of node 3 – ünïcode', fields), undefined);
    } else if (key === 'hang') {
      this.hanging.push(call);
    } else if (key === 'hang-applied') {
      call.markMayHaveApplied();
      this.hanging.push(call);
    } else if (key === 'big') {
      const value = Buffer.alloc(60 * 1024, 'v');
      done(
        undefined,
        getReply.encode({
          found: true,
          kv: { key: Buffer.from(key), value, revision: 1, expiresAtMs: 0 },
        }),
      );
    } else {
      const value = Buffer.from(`value of ${key}`);
      done(
        undefined,
        getReply.encode({
          found: true,
          kv: { key: Buffer.from(key), value, revision: 7, expiresAtMs: 0 },
        }),
      );
    }
  };
}

/** Counts sent pages and finished scans, over all endpoints. */
const scans = { pages: 0, over: 0 };

const streams: StreamMethods = {
  range: () => Promise.resolve(),
  watchKeys: () => ({ resume: () => undefined, cancel: () => undefined }),
  async scan(request, sink) {
    if (request.limit === 13)
      throw new KvError('no such luck', { code: 'KV_INVALID', outcome: 'notApplied' });
    for (let page = 0; page < (request.limit ?? 0) && !sink.ended; page++) {
      await sink.send({
        kvs: [
          { key: Buffer.from(`k${page}`), value: Buffer.alloc(1024), revision: 1, expiresAtMs: 0 },
        ],
      });
      scans.pages += 1;
    }
    scans.over += 1;
  },
  async pipeline(requests, sink) {
    for await (const request of requests) await sink.send({ id: request.id ?? 0, results: [] });
  },
  watch: () => Promise.resolve(),
};

interface Endpoint {
  readonly port: number;
  readonly service: FakeService;
  readonly client: Client;
  close(): Promise<void>;
}

type Kind = (typeof endpointKinds)[number];

async function openEndpoint(kind: Kind): Promise<Endpoint> {
  const service = new FakeService();
  const unaryMethods = new Map([['/quorate.v1.KV/Get', service.get]]);
  const { clock } = service;
  const listener = await openPort({ kind, clock, limits, unaryMethods, streamMethods: streams });
  const client = new Client(`127.0.0.1:${listener.port}`, credentials.createInsecure(), {
    // Gives each endpoint a separate connection.
    'grpc.use_local_subchannel_pool': 1,
  });
  return {
    port: listener.port,
    service,
    client,
    async close() {
      client.close();
      await listener.close();
    },
  };
}

function get(
  endpoint: Endpoint,
  key: string,
  options: { timeoutMs?: number; metadata?: Metadata } = {},
): Promise<GetReply> {
  return new Promise((resolve, reject) => {
    endpoint.client.makeUnaryRequest(
      '/quorate.v1.KV/Get',
      (request: GetRequest) => Buffer.from(getRequest.encode(request)),
      (bytes) => getReply.decode(bytes),
      { key: Buffer.from(key) },
      options.metadata ?? new Metadata(),
      { deadline: Date.now() + (options.timeoutMs ?? 30_000) },
      (error, reply) => {
        if (error !== null) reject(error);
        else if (reply !== undefined) resolve(reply);
      },
    );
  });
}

async function failure(promise: Promise<unknown>): Promise<ServiceError> {
  try {
    await promise;
  } catch (error) {
    return error as ServiceError;
  }
  throw new Error('the call did not fail');
}

interface RawReply {
  readonly headers: IncomingHttpHeaders;
  readonly rstCode: number;
}

/** Sends a POST with an arbitrary body, like a client that violates the protocol. */
async function rawPost(
  session: ClientHttp2Session,
  path: string,
  body: Buffer,
  headers = {},
): Promise<RawReply> {
  const stream = session.request({
    ':method': 'POST',
    ':path': path,
    'content-type': 'application/grpc',
    te: 'trailers',
    ...headers,
  });
  let merged: IncomingHttpHeaders = {};
  stream.on('response', (received) => (merged = { ...merged, ...received }));
  stream.on('trailers', (received) => (merged = { ...merged, ...received }));
  stream.on('error', () => undefined);
  stream.resume();
  stream.end(body);
  await once(stream, 'close');
  return { headers: merged, rstCode: stream.rstCode };
}

for (const kind of endpointKinds) {
  describe(`the client-facing gRPC server (${kind} implementation)`, () => {
    let endpoint: Endpoint;
    beforeEach(async () => {
      endpoint = await openEndpoint(kind);
    });
    afterEach(() => endpoint.close());

    it('answers a grpc-js client', async () => {
      const reply = await get(endpoint, 'a');
      expect(text(reply.kv?.value ?? Buffer.from(''))).to.equal('value of a');
      expect(reply.kv?.revision).to.equal(7);
    });

    it('serves many RPCs on one connection', async () => {
      const keys = Array.from({ length: 300 }, (_, n) => `key-${n}`);
      const replies = await Promise.all(keys.map((key) => get(endpoint, key)));
      expect(replies.map((reply) => text(reply.kv?.key ?? Buffer.from('')))).to.deep.equal(keys);
    });

    it('receives more data on one connection than its flow-control windows hold', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      // An unknown field, which protobuf skips: 60 KiB in each of 320 requests.
      const body = frame(
        Buffer.concat([
          getRequest.encode({ key: Buffer.from('a') }),
          Buffer.from([0xfa, 0x3f, 0xe0, 0xd4, 0x03]),
          Buffer.alloc(60_000),
        ]),
      );
      for (let n = 0; n < 320; n++) {
        const { headers } = await rawPost(session, '/quorate.v1.KV/Get', body);
        expect(headers['grpc-status']).to.equal('0');
      }
      session.destroy();
    });

    it("sends an error's gRPC status, error code, write outcome and leader hint to the client, including non-ASCII text", async () => {
      const error = await failure(get(endpoint, 'refuse'));
      expect(error.code).to.equal(status.UNAVAILABLE);
      expect(error.details).to.equal('ask 100 % of node 3 – ünïcode');
      const kvError = kvErrorOf(error);
      expect(kvError.code).to.equal('KV_NOT_LEADER');
      expect(kvError.outcome).to.equal('notApplied');
      expect(kvError.fields.leaderNode).to.equal(3);
      expect(kvError.fields.leaderAddress).to.equal('x:1');
    });

    it('fails an RPC with DEADLINE_EXCEEDED at its deadline', async () => {
      const { clock, hanging } = endpoint.service;
      const failing = failure(get(endpoint, 'hang', { timeoutMs: 60_000 }));
      await waitUntil('the service has the call', () => hanging.length === 1);
      clock.jump(60_000);
      expect((await failing).code).to.equal(status.DEADLINE_EXCEEDED);
    });

    it('D04: reports an unknown outcome when the deadline passes after a write was proposed to Raft', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const body = frame(getRequest.encode({ key: Buffer.from('hang-applied') }));
      const { clock, hanging } = endpoint.service;
      const reply = rawPost(session, '/quorate.v1.KV/Get', body, { 'grpc-timeout': '20S' });
      await waitUntil('the service has the call', () => hanging.length === 1);
      clock.jump(20_000);
      const { headers } = await reply;
      session.destroy();
      expect(headers['grpc-status']).to.equal(String(status.DEADLINE_EXCEEDED));
      expect(decodeURIComponent(String(headers['grpc-message']))).to.contain(
        'may have been applied',
      );
    });

    it("tells the service an RPC's deadline, and whether another node forwarded the RPC", async () => {
      const metadata = new Metadata();
      metadata.set('x-quorate-forwarded', '1');
      await get(endpoint, 'a', { timeoutMs: 25_000, metadata });
      expect(endpoint.service.seen[0]?.forwarded).to.equal(true);
      expect(endpoint.service.seen[0]?.deadlineInMs).to.be.within(15_000, 25_000);
    });

    it('rejects an already expired RPC without invoking the service', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const body = frame(getRequest.encode({ key: Buffer.from('a') }));
      const { headers } = await rawPost(session, '/quorate.v1.KV/Get', body, {
        'grpc-timeout': '0m',
      });
      session.destroy();
      expect(headers['grpc-status']).to.equal(String(status.DEADLINE_EXCEEDED));
    });

    const getMessage = frame(getRequest.encode({ key: Buffer.from('a') }));
    for (const [what, body, expected] of [
      ['malformed protobuf', frame(Buffer.from([0xff, 0xff, 0xff])), 'INTERNAL'],
      ['a unary call without a message', Buffer.alloc(0), 'UNIMPLEMENTED'],
      ['a unary call with two messages', Buffer.concat([getMessage, getMessage]), 'UNIMPLEMENTED'],
    ] as const)
      it(`rejects ${what} with ${expected}, also in a retry`, async () => {
        for (const attempt of [{}, { 'grpc-previous-rpc-attempts': '1' }]) {
          const session = connect(`http://127.0.0.1:${endpoint.port}`);
          const { headers } = await rawPost(session, '/quorate.v1.KV/Get', body, attempt);
          session.destroy();
          expect(headers['grpc-status']).to.equal(String(status[expected]));
        }
      });

    it('rejects a request over the size limit', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const { headers } = await rawPost(
        session,
        '/quorate.v1.KV/Get',
        frame(Buffer.alloc(limits.requestBytesMax + 5000)),
      );
      session.destroy();
      expect(headers['grpc-status']).to.equal(String(status.INVALID_ARGUMENT));

      expect(decodeURIComponent(String(headers['grpc-message']))).to.contain(
        `limit is ${limits.requestBytesMax}`,
      );
      await get(endpoint, 'still-serving');
    });

    it('answers an unknown method with UNIMPLEMENTED', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const { headers } = await rawPost(session, '/quorate.v1.KV/Nonsense', frame(Buffer.alloc(0)));
      session.destroy();
      expect(headers['grpc-status']).to.equal(String(status.UNIMPLEMENTED));
    });

    it('streams scan pages, and reports a service error on the stream', async () => {
      const pages = await scan(endpoint, 5);
      expect(pages.length).to.equal(5);
      const error = await failure(scan(endpoint, 13));
      expect(kvErrorOf(error).code).to.equal('KV_INVALID');
    });

    it('resumes a stalled stream when its client reads again, and completes it', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const before = { ...scans };
      const stream = session.request({
        ':method': 'POST',
        ':path': '/quorate.v1.KV/Scan',
        te: 'trailers',
        'content-type': 'application/grpc',
      });
      stream.end(frame(createCodec<ScanRequest>('quorate.v1.ScanRequest').encode({ limit: 3000 })));
      await waitUntil('pages are sent', () => scans.pages > before.pages + 64);
      let trailers: IncomingHttpHeaders = {};
      stream.on('trailers', (received) => (trailers = received));
      let bytes = 0;
      for await (const chunk of stream as AsyncIterable<Buffer>) bytes += chunk.length;
      expect(bytes).to.be.greaterThan(3000 * 1024);
      expect(trailers['grpc-status']).to.equal('0');
      session.destroy();
    });

    it('pauses an unread stream while serving others, and reports its cancellation to the service', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      session.on('error', () => undefined);
      const before = { ...scans };
      const stream = session.request({
        ':method': 'POST',
        ':path': '/quorate.v1.KV/Scan',
        te: 'trailers',
        'content-type': 'application/grpc',
      });
      stream.on('error', () => undefined);
      stream.end(
        frame(createCodec<ScanRequest>('quorate.v1.ScanRequest').encode({ limit: 1_000_000 })),
      );
      await waitUntil('pages are sent', () => scans.pages > before.pages + 64);
      for (let n = 0; n < 50; n++) await get(endpoint, 'meanwhile');
      expect(session.destroyed).to.equal(false);
      // The windows (64 KiB and 1 MiB) and the stream buffers hold a few thousand pages at most.
      expect(scans.pages - before.pages).to.be.below(5000);
      stream.close(constants.NGHTTP2_CANCEL);
      await waitUntil('the scan is over', () => scans.over === before.over + 1);
      session.destroy();
    });

    it('supports bidirectional streams', async () => {
      expect(await pipeline(endpoint, 50)).to.deep.equal(Array.from({ length: 50 }, (_, id) => id));
    });

    it('relays admin RPCs to their service', async () => {
      const reply = await new Promise((resolve, reject) => {
        endpoint.client.makeUnaryRequest(
          '/quorate.v1.Admin/Status',
          () => Buffer.alloc(0),
          (bytes) => createCodec<{ nodeId: number }>('quorate.v1.StatusReply').decode(bytes),
          {},
          (error, value) => {
            if (error === null) resolve(value?.nodeId);
            else reject(error);
          },
        );
      });
      expect(reply).to.equal(5);
    });

    it('cancels an RPC when its client disconnects', async () => {
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const stream = session.request({
        ':method': 'POST',
        ':path': '/quorate.v1.KV/Get',
        te: 'trailers',
        'content-type': 'application/grpc',
      });
      stream.on('error', () => undefined);
      stream.end(frame(getRequest.encode({ key: Buffer.from('hang') })));
      await waitUntil('the service has the call', () => endpoint.service.hanging.length === 1);
      expect(endpoint.service.hanging[0]?.ended).to.equal(false);
      session.destroy();
      await waitUntil('the call is over', () => endpoint.service.hanging[0]?.ended === true);
      await get(endpoint, 'still-serving');
    });
  });
}

for (const kind of endpointKinds) {
  describe(`the listener of the client-facing gRPC server (${kind} implementation)`, () => {
    it('reports the address and a remedy when the port is in use', async () => {
      const blocker = createServer().listen(0, '127.0.0.1');
      await once(blocker, 'listening');
      const address = blocker.address();
      const port = typeof address === 'object' ? (address?.port ?? 0) : 0;
      const error = await failure(openPort({ kind, port, unaryMethods: new Map() }));
      blocker.close();
      expect(error.message)
        .to.contain(`127.0.0.1:${port} is in use`)
        .and.contain('--client-address');
    });

    it('sends no reset after a stream has ended normally', async () => {
      const endpoint = await openEndpoint(kind);
      const session = connect(`http://127.0.0.1:${endpoint.port}`);
      const { headers, rstCode } = await rawPost(
        session,
        '/quorate.v1.Admin/Status',
        frame(Buffer.alloc(0)),
      );
      session.destroy();
      expect(headers['grpc-status']).to.equal('0');
      expect(rstCode).to.equal(constants.NGHTTP2_NO_ERROR);
      await endpoint.close();
    });
  });
}

function frame(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.byteLength, 1);
  return Buffer.concat([prefix, message]);
}

async function scan(endpoint: Endpoint, limit: number): Promise<ScanReply[]> {
  const request = createCodec<ScanRequest>('quorate.v1.ScanRequest');
  const reply = createCodec<ScanReply>('quorate.v1.ScanReply');
  const stream = endpoint.client.makeServerStreamRequest(
    '/quorate.v1.KV/Scan',
    (message: ScanRequest) => Buffer.from(request.encode(message)),
    (bytes) => reply.decode(bytes),
    { limit },
  );
  const pages: ScanReply[] = [];
  for await (const page of stream as AsyncIterable<ScanReply>) pages.push(page);
  return pages;
}

async function pipeline(endpoint: Endpoint, count: number): Promise<number[]> {
  const request = createCodec<BatchRequest>('quorate.v1.BatchRequest');
  const reply = createCodec<BatchReply>('quorate.v1.BatchReply');
  const stream = endpoint.client.makeBidiStreamRequest(
    '/quorate.v1.KV/Pipeline',
    (message: BatchRequest) => Buffer.from(request.encode(message)),
    (bytes) => reply.decode(bytes),
  );
  for (let id = 0; id < count; id++) stream.write({ id });
  stream.end();
  const ids: number[] = [];
  for await (const message of stream as AsyncIterable<BatchReply>) ids.push(message.id ?? 0);
  return ids;
}

it('a listener keeps running after it fails to accept a connection', async () => {
  const server = createServer();
  await listen(server, { host: '127.0.0.1', port: 0 });
  for (let time = 0; time < 2; time++) server.emit('error', new Error('accept EMFILE'));
  server.close();
  await once(server, 'close');
});
