/**
 * Checks that the two configurations of the gRPC port look the same to clients and metrics.
 */
import { once } from 'node:events';
import { constants, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import { expect } from 'chai';
import { createCodec } from '../../../proto/definitions.js';
import type { BatchRequest } from '../../../proto/messages.js';
import { chooseServer } from '../../../src/api/grpc/grpc-port.js';
import type { StreamMethods } from '../../../src/api/grpc/stream-methods.js';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ManualClock } from '../../support/manual-clock.js';
import {
  connectTo,
  endpointKinds,
  framed,
  openPort,
  RawCall,
  waitUntil,
  type TestPort,
} from '../client-port.js';

const put = '/quorate.v1.KV/Put';
const pipeline = '/quorate.v1.KV/Pipeline';
const status = '/quorate.v1.Admin/Status';
const empty = framed(Buffer.alloc(0));
const answer: UnaryMethod = (_request, _call, done) => done(undefined, Buffer.alloc(0));

for (const kind of endpointKinds) {
  describe(`either implementation of the gRPC endpoint (here: ${kind})`, () => {
    let port: TestPort;
    let session: ClientHttp2Session;
    let onPipeline: StreamMethods['pipeline'];

    beforeEach(async () => {
      onPipeline = () => new Promise(() => undefined);
      port = await openPort({
        kind,
        clock: new ManualClock(),
        unaryMethods: new Map([[put, answer]]),
        streamMethods: { pipeline: (requests, sink) => onPipeline(requests, sink) },
      });
      session = connectTo(port.port);
      await once(session, 'remoteSettings');
    });
    afterEach(async () => {
      session.destroy();
      await port.close();
    });

    function begin(path: string, headers = {}): ClientHttp2Stream {
      return session
        .request({
          ':method': 'POST',
          ':path': path,
          'content-type': 'application/grpc',
          ...headers,
        })
        .on('error', () => undefined)
        .resume();
    }

    async function statusOf(path: string, headers = {}): Promise<string | undefined> {
      const call = new RawCall(session, path, empty, headers);
      await call.closed;
      return call.status;
    }

    const ping = (): Promise<Error | null> => new Promise((resolve) => session.ping(resolve));

    it('accepts 60 KiB of metadata', async () => {
      for (const path of [put, status])
        expect(await statusOf(path, { 'x-trace': '~'.repeat(60 * 1024) })).to.equal('0');
    });

    it('answers 100 concurrent 1 MB requests that are all uploaded before any of them ends', async () => {
      const body = framed(Buffer.alloc(1_000_000));
      const streams = Array.from({ length: 100 }, () => begin(put));
      for (const stream of streams) await new Promise((resolve) => stream.write(body, resolve));
      for (const stream of streams) stream.end();
      await waitUntil('all are answered', () => port.counted.length === streams.length);
      expect(new Set(port.counted)).to.deep.equal(new Set(['OK']));
    });

    it('still answers an RPC on a connection whose other streams hold more unconsumed data than its flow-control window', async () => {
      const operations = [{ put: { key: Buffer.of(1), value: Buffer.alloc(100) } }];
      const batch = framed(
        createCodec<BatchRequest>('quorate.v1.BatchRequest').encode({ operations }),
      );
      // Each body fits in its stream window, but together they exceed the connection window.
      const body = Buffer.alloc(8000 * batch.length, batch);
      let written = 0;
      for (let n = 1; n <= 24; n++) {
        begin(pipeline).write(body, () => (written += 1));
        await waitUntil(`stream ${n} has sent its requests`, () => written === n);
      }
      expect(await statusOf(put)).to.equal('0');
    });

    it('sends the status of a stream that the service ends before the client does', async () => {
      for (const replies of [false, true]) {
        onPipeline = async (requests, sink) => {
          await requests[Symbol.asyncIterator]().next();
          if (replies) await sink.send({});
          throw new Error('enough');
        };
        const stream = begin(pipeline);
        stream.write(empty);
        const [headers] = await once(stream, replies ? 'trailers' : 'response');
        expect(headers).to.include({ 'grpc-status': '13' });
        stream.destroy();
      }
      await waitUntil('both are counted', () => port.counted.length === 2);
    });

    it('accepts a migration step above the size limit of other admin requests', async () => {
      // The padding is an unknown field of 100 KiB.
      const padding = Buffer.concat([Buffer.of(0xfa, 0x7f, 0x80, 0xa0, 6), Buffer.alloc(102_400)]);
      const small = await openPort({
        kind,
        unaryMethods: new Map(),
        limits: { requestBytesMax: 50_000 },
        adminMethods: { StepMigration: () => Promise.resolve({}) },
      });
      const own = connectTo(small.port);
      const calls = [rpc.stepMigration.path, status].map(
        (path) => new RawCall(own, path, framed(padding)),
      );
      await waitUntil('both are answered', () => calls.every((call) => call.status !== undefined));
      own.destroy();
      await small.close();
      expect(calls.map((call) => call.status)).to.deep.equal(['0', '8']);
    });

    it('answers any number of keepalive pings on an idle connection', async () => {
      for (let n = 0; n < 1200; n++) expect(await ping()).to.equal(null);
    });

    it('counts each RPC once in the metrics, with its status', async () => {
      await statusOf(put);
      await statusOf(status);
      await statusOf('/quorate.v1.KV/None');
      await statusOf(put, { 'grpc-timeout': 'soon' });
      await statusOf(put, { 'content-type': 'text/plain' });
      for (const path of [put, pipeline]) {
        const stream = begin(path);
        await ping();
        await ping();
        stream.destroy(new Error('given up'));
      }
      await waitUntil('all are counted', () => port.counted.length >= 7);
      expect([...port.counted].sort().join(' ')).to.equal(
        'CANCELLED CANCELLED CANCELLED INVALID_ARGUMENT OK OK UNIMPLEMENTED',
      );
    });

    it('sends GOAWAY on shutdown, and completes the RPCs in flight', async () => {
      const calls = [put, status].map((path) => new RawCall(session, path, undefined));
      await statusOf(put);
      const told = once(session, 'goaway');
      const closed = port.close();
      // Only the lean endpoint can defer announcing the last stream id by one round trip.
      const last = kind === 'lean' ? 2 ** 31 - 1 : 5;
      expect((await told).slice(0, 2)).to.deep.equal([constants.NGHTTP2_NO_ERROR, last]);
      for (const call of calls) {
        call.end(empty);
        await call.closed;
        expect(call.status).to.equal('0');
      }
      await closed;
    });
  });
}

it('--http2 node selects grpc-js for the gRPC port', () => {
  expect(chooseServer({ http2: 'lean' })).to.equal('lean');
  expect(chooseServer({ http2: 'node' })).to.equal('grpc-js');
});
