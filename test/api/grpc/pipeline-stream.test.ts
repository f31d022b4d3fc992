/** Tests how both configurations carry the Pipeline RPC. */
import { once } from 'node:events';
import type { ClientHttp2Session } from 'node:http2';
import { gzipSync } from 'node:zlib';
import { expect } from 'chai';
import { unreadMsMax, type StreamMethods } from '../../../src/api/grpc/stream-methods.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { rpc } from '../../../src/wire/rpc.js';
import { statusToError } from '../../../src/wire/status.js';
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

const key = Buffer.of(1);
const batchOf = (id: number, valueBytes = 0): Buffer =>
  framed(
    rpc.pipeline.request.encode({
      id,
      operations: [{ put: { key, value: Buffer.alloc(valueBytes) } }],
    }),
  );
const largeReply = {
  results: [
    { get: { found: true, kv: { key, value: Buffer.alloc(MiB), revision: 1, expiresAtMs: 0 } } },
  ],
};

for (const kind of endpointKinds) {
  describe(`the Pipeline RPC (a bidirectional stream of batches) on the ${kind} endpoint`, () => {
    let port: TestPort;
    let session: ClientHttp2Session;
    let clock: ManualClock;
    let service: StreamMethods['pipeline'];
    let ids: number[];
    let sent: number;
    let hasReturned: boolean;

    const echo: StreamMethods['pipeline'] = async (requests, sink) => {
      for await (const { id = 0 } of requests) {
        ids.push(id);
        await sink.send({ id });
      }
    };
    const flood: StreamMethods['pipeline'] = async (_requests, sink) => {
      for (sent = 1; sent < 40 && !sink.ended; sent++) await sink.send(largeReply);
    };

    beforeEach(async () => {
      [clock, service, ids, sent, hasReturned] = [new ManualClock(), echo, [], 0, false];
      const pipeline: StreamMethods['pipeline'] = (requests, sink) =>
        service(requests, sink).finally(() => (hasReturned = true));
      port = await openPort({ kind, clock, unaryMethods: new Map(), streamMethods: { pipeline } });
      session = connectTo(port.port);
      await once(session, 'remoteSettings');
    });
    afterEach(async () => {
      session.destroy();
      await port.close();
    });

    const begin = (body?: Buffer, headers = {}): RawCall =>
      new RawCall(session, rpc.pipeline.path, body, headers);

    async function statusOf(call: RawCall): Promise<string | undefined> {
      await waitUntil('the call has a status', () => call.status !== undefined);
      return call.status;
    }

    async function roundTrips(): Promise<void> {
      for (let n = 0; n < 200; n++) await new Promise((resolve) => session.ping(resolve));
    }

    async function unreadCall(): Promise<RawCall> {
      service = flood;
      const call = begin(batchOf(1));
      call.stream.pause();
      await waitUntil('the service sends', () => sent > 0);
      await roundTrips();
      expect(sent).to.be.below(25);
      return call;
    }

    it('answers batches of any size, even above the flow-control window, and ends when the client does', async () => {
      const call = begin(
        Buffer.concat([0, 3 * MiB, 10, 3 * MiB, 0].map((size, n) => batchOf(n + 1, size))),
      );
      expect(await statusOf(call)).to.equal('0');
      await call.closed;
      await waitUntil('it is counted', () => port.counted.length > 0);
      expect([ids, call.bytes, port.counted]).to.deep.equal([[1, 2, 3, 4, 5], 5 * 7, ['OK']]);
    });

    for (const [what, body, status] of [
      ['no batch', Buffer.alloc(0), '0'],
      ['half a batch', batchOf(1).subarray(0, 8), '0'],
      ['an undecodable batch', framed(Buffer.of(0xff)), '13'],
      ['a million empty operations', framed(Buffer.alloc(2e6, Buffer.of(0x1a, 0))), '3'],
      ['a batch above the limit', Buffer.of(0, 1, 0, 0, 0), '8'],
    ] as const)
      it(`ends with status ${status} after ${what}`, async () => {
        expect(await statusOf(begin(body))).to.equal(status);
        expect(ids).to.deep.equal([]);
      });

    it('accepts compressed batches', async () => {
      const body = framed(gzipSync(batchOf(9).subarray(5)), 1);
      expect(await statusOf(begin(body, { 'grpc-encoding': 'gzip' }))).to.equal('0');
      expect(ids).to.deep.equal([9]);
    });

    it('ends the stream at its deadline', async () => {
      const call = begin(undefined, { 'grpc-timeout': '1H' });
      call.stream.write(batchOf(1));
      await waitUntil('the batch arrives', () => ids.length > 0);
      clock.jump(3_600_000);
      expect(await statusOf(call)).to.equal('4');
      expect(statusToError(call.headers, 'node').outcome).to.equal('unknown');
    });

    it('applies backpressure to the client while the service is not consuming batches', async () => {
      let start = (): void => undefined;
      service = (requests, sink) =>
        new Promise<void>((resolve) => (start = resolve)).then(() => echo(requests, sink));
      const call = begin(Buffer.concat(Array.from({ length: 600 }, (_, n) => batchOf(n, 10_000))));
      await roundTrips();
      expect(session.socket.bytesWritten).to.be.below(3 * MiB);
      start();
      expect(await statusOf(call)).to.equal('0');
      expect(ids).to.have.length(600);
    });

    it('applies backpressure to the service until the client reads', async () => {
      const call = await unreadCall();
      call.stream.resume();
      expect(await statusOf(call)).to.equal('0');
      await call.closed;
      expect(call.bytes).to.be.above(39 * MiB);
    });

    it('ends the stream when the client reads nothing for too long', async () => {
      const call = await unreadCall();
      // The client's window may fill after the timer has started, which counts as progress in the
      // first period.
      clock.jump(unreadMsMax);
      clock.jump(unreadMsMax);
      await waitUntil('the service returns', () => hasReturned);
      call.stream.resume();
      expect(await statusOf(call)).to.equal('10');
    });

    it('keeps the stream open when the client leaves only a few large replies unread', async () => {
      service = async (_requests, sink) => {
        for (let n = 0; n < 8; n++) await sink.send(largeReply);
      };
      const call = begin(batchOf(1));
      call.stream.pause();
      for (let n = 0; n < 3; n++) {
        await roundTrips();
        clock.jump(unreadMsMax);
      }
      call.stream.resume();
      expect(await statusOf(call)).to.equal('0');
    });

    if (kind === 'lean') {
      it('keeps the stream open for a client that reads slowly', async () => {
        const call = await unreadCall();
        for (let n = 0; n < 4; n++) {
          // Reads more than the flow-control window, so that the node notices the progress.
          const wanted = call.bytes + MiB / 4;
          call.stream.resume();
          await waitUntil('it has read a part', () => call.bytes >= wanted);
          call.stream.pause();
          clock.jump(unreadMsMax);
        }
        call.stream.resume();
        expect(await statusOf(call)).to.equal('0');
      });

      it('yields to the event loop between batches that complete immediately', async () => {
        const call = begin(Buffer.alloc(5 * 10_000));
        await waitUntil('batches arrive', () => ids.length > 0);
        expect(ids.length).to.be.below(1000);
        expect(await statusOf(call)).to.equal('0');
        expect(ids).to.have.length(10_000);
      });
    }

    it('unblocks a service waiting to send when the client disconnects', async () => {
      (await unreadCall()).stream.destroy(new Error('given up'));
      await waitUntil('the service returns', () => hasReturned);
      expect(port.counted).to.deep.equal(['CANCELLED']);
    });

    it('unblocks a service waiting for a batch when the client disconnects', async () => {
      begin().stream.write(batchOf(1));
      await waitUntil('the batch arrives', () => ids.length > 0);
      session.destroy();
      await waitUntil('the service returns', () => hasReturned);
    });
  });
}
