/** Tests how both listeners carry KV.Watch, with a watch service that the test plays. */
import { once } from 'node:events';
import { constants, type ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import { KiB } from '../../src/runtime/bytes.js';
import { KvError } from '../../src/runtime/errors.js';
import type { WatchSink } from '../../src/watch/watch-types.js';
import { rpc } from '../../src/wire/rpc.js';
import {
  connectTo,
  endpointKinds,
  framed,
  openPort,
  RawCall,
  type TestPort,
} from '../api/client-port.js';
import { ManualClock } from '../support/manual-clock.js';

const key = Buffer.from('k');
const request = framed(rpc.watch.request.encode({ key }));

for (const kind of endpointKinds)
  describe(`a KV.Watch stream on the listener ${kind}`, () => {
    let clock: ManualClock;
    let port: TestPort;
    let session: ClientHttp2Session;
    let sinks: WatchSink[];
    let counts: { resumed: number; cancelled: number };

    async function until(isDone: () => boolean): Promise<void> {
      for (const untilMs = Date.now() + 10_000; !isDone();) {
        expect(Date.now(), isDone.toString()).to.be.below(untilMs);
        await new Promise(setImmediate);
      }
    }

    beforeEach(async () => {
      [clock, sinks, counts] = [new ManualClock(), [], { resumed: 0, cancelled: 0 }];
      port = await openPort({
        kind,
        clock,
        limits: { streamsMax: 4 },
        unaryMethods: new Map(),
        streamMethods: {
          watchKeys: (_request, sink) => {
            sinks.push(sink);
            return { resume: () => counts.resumed++, cancel: () => counts.cancelled++ };
          },
        },
      });
      session = connectTo(port.port);
      await once(session, 'remoteSettings');
    });

    afterEach(async () => {
      session.destroy();
      await port.close();
    });

    it('outlasts the time limit of calls, and ends with the status of its error', async () => {
      const call = new RawCall(session, rpc.watch.path, request, { 'grpc-timeout': '1H' });
      await until(() => sinks.length === 1);
      clock.jump(600_000);
      sinks[0]?.send({ events: [], resumeToken: key });
      sinks[0]?.end(new KvError('lost', { code: 'KV_COMPACTED', outcome: 'notApplied' }));
      await call.closed;
      expect([call.bytes, call.headers['grpc-status']]).to.deep.equal([8, '11']);
    });

    it("ends at the client's deadline", async () => {
      const call = new RawCall(session, rpc.watch.path, request, { 'grpc-timeout': '200m' });
      await until(() => sinks.length === 1 || call.stream.closed);
      clock.jump(200);
      await call.closed;
      expect(call.headers['grpc-status']).to.equal('4');
    });

    it('rejects a malformed request without opening a watch', async () => {
      const call = new RawCall(session, rpc.watch.path, framed(Buffer.of(0x12, 0x7f)));
      await call.closed;
      expect(call.headers['grpc-status']).to.equal('13');
      expect(sinks).to.deep.equal([]);
    });

    it('W4: pauses its watch while the client does not read', async () => {
      const call = new RawCall(session, rpc.watch.path, request);
      call.stream.pause();
      await until(() => sinks.length === 1);
      const kv = { key, value: Buffer.alloc(4096 * KiB), revision: 1, expiresAtMs: 0 };
      expect(sinks[0]?.send({ events: [{ kind: 0, kv }] })).to.equal(false);
      await until(() => call.stream.readableLength > 0);
      await clock.settle();
      expect(counts.resumed).to.equal(0);
      call.stream.resume();
      await until(() => counts.resumed === 1 && call.bytes > kv.value.length);
    });

    it('frees the replies of an ended watch if the client does not read them', async () => {
      const call = new RawCall(session, rpc.watch.path, request);
      call.stream.pause();
      await until(() => sinks.length === 1);
      const kv = { key, value: Buffer.alloc(4096 * KiB), revision: 1, expiresAtMs: 0 };
      sinks[0]?.send({ events: [{ kind: 0, kv }] });
      sinks[0]?.end(new KvError('revoked', { code: 'KV_FORBIDDEN', outcome: 'notApplied' }));
      await until(() => call.stream.readableLength > 0);
      clock.jump(6000);
      await until(() => call.stream.closed);
      expect(call.stream.rstCode).to.equal(constants.NGHTTP2_ENHANCE_YOUR_CALM);
    });

    it("does not count against the connection's limit of calls, and ends with it", async () => {
      const calls = Array.from({ length: 20 }, () => new RawCall(session, rpc.watch.path, request));
      await until(() => sinks.length === calls.length);
      session.destroy();
      await until(() => counts.cancelled === calls.length);
    });
  });
