/** Tests the RPCs that both endpoints relay to grpc-js over one in-process HTTP/2 session. */
import { mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { once } from 'node:events';
import { constants, type ClientHttp2Session } from 'node:http2';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { createSocketPair } from '../../../src/api/grpc/lean/relay/socket-pair.js';
import { scanUnreadMsMax, type StreamMethods } from '../../../src/api/grpc/stream-methods.js';
import { KiB } from '../../../src/bytes.js';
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

const scanPath = '/quorate.v1.KV/Scan';
const empty = framed(Buffer.alloc(0));
const page = {
  kvs: [{ key: Buffer.of(1), value: Buffer.alloc(256 * KiB), revision: 1, expiresAtMs: 0 }],
  cursor: Buffer.alloc(0),
  done: false,
};

for (const kind of endpointKinds)
  describe(`RPCs that the ${kind} endpoint relays to the node's internal grpc-js server`, () => {
    let port: TestPort;
    let clock: ManualClock;
    let session: ClientHttp2Session;
    let scan: StreamMethods['scan'];
    let sinks: { readonly ended: boolean }[];

    beforeEach(async () => {
      [clock, sinks] = [new ManualClock(), []];
      scan = async (_, sink) => {
        for (let n = 0; n < 60 && !sink.ended; n++) await sink.send(page);
      };
      const streamMethods: Partial<StreamMethods> = {
        scan: (request, sink) => {
          sinks.push(sink);
          return scan(request, sink);
        },
      };
      port = await openPort({ kind, clock, unaryMethods: new Map(), streamMethods });
      session = connectTo(port.port);
      await once(session, 'remoteSettings');
    });
    afterEach(async () => {
      session.destroy();
      await port.close();
    });

    async function statusOf(call: RawCall): Promise<string | undefined> {
      call.stream.resume();
      await call.closed;
      return call.status;
    }

    async function roundTrips(): Promise<void> {
      for (let n = 0; n < 50; n++) await new Promise((resolve) => session.ping(resolve));
    }

    it('D74: keeps an RPC alive however many RPCs other clients cancel', async () => {
      let finish = (): void => undefined;
      scan = () => new Promise((resolve) => (finish = resolve));
      const bystander = new RawCall(session, scanPath, empty);
      await waitUntil('the scan runs', () => sinks.length === 1);
      scan = () => new Promise(() => undefined);
      const leaving = [connectTo(port.port), connectTo(port.port)];
      const calls = leaving.flatMap((each) =>
        Array.from({ length: 650 }, () => new RawCall(each, scanPath, empty)),
      );
      await waitUntil('all scans run', () => sinks.length === 1 + calls.length);
      for (const each of leaving) each.destroy();
      await waitUntil('all are told', () => sinks.slice(1).every(({ ended }) => ended));
      finish();
      expect(await statusOf(bystander)).to.equal('0');
    });

    it('propagates a cancellation, even before the RPC has reached grpc-js', async () => {
      const headers = { ':method': 'POST', ':path': scanPath, 'content-type': 'application/grpc' };
      // The first RPC starts while the session is still connecting.
      for (let n = 0; n < 2; n++) {
        const inner = port.grpcEndpoint.request(headers, { identity: '', isUser: false });
        if (inner === undefined) throw new Error('no stream');
        port.grpcEndpoint.cancel(inner);
        await once(inner, 'close');
        expect(inner.rstCode).to.equal(constants.NGHTTP2_CANCEL);
      }
    });

    it('accepts a deadline of 30 days', async () => {
      scan = roundTrips;
      const call = new RawCall(session, scanPath, empty, { 'grpc-timeout': '720H' });
      expect(await statusOf(call)).to.equal('0');
    });

    it('keeps a scan running as long as its client reads', async () => {
      const call = new RawCall(session, scanPath, empty);
      for (let n = 0; n < 4; n++) {
        const wanted = call.bytes + 1536 * KiB;
        call.stream.resume();
        await waitUntil('it has read some pages', () => call.bytes >= wanted);
        call.stream.pause();
        await roundTrips();
        clock.jump(0.6 * scanUnreadMsMax);
      }
      expect(await statusOf(call)).to.equal('0');
    });

    it('fails a scan with KV_SLOW_CLIENT when its client stops reading', async () => {
      const call = new RawCall(session, scanPath, empty);
      call.stream.pause();
      await waitUntil('the scan runs', () => sinks.length === 1);
      await waitUntil('the scan is given up', () => {
        clock.jump(scanUnreadMsMax);
        return sinks[0]?.ended === true;
      });
      await statusOf(call);
      expect(statusToError(call.headers, 'node').code).to.equal('KV_SLOW_CLIENT');
    });
  });

describe('the Unix socket over which a node relays RPCs to its internal grpc-js server', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  });
  afterEach(() => {
    rmSync(directory, { recursive: true });
  });

  for (const name of process.platform === 'linux' ? ['data', 'long'.repeat(40)] : ['data'])
    it(`is created in a fallback directory (name of ${name.length} bytes) if the first is missing, and leaves no file there`, async () => {
      const data = join(directory, name);
      mkdirSync(data);
      const outside = createSocketPair([join(directory, 'missing'), data], (inside) =>
        inside.write('hi'),
      );
      expect(String(await once(outside, 'data'))).to.equal('hi');
      // The socket file is gone while the connection is still open, so a killed process leaves
      // nothing behind.
      expect(readdirSync(data)).to.deep.equal([]);
      outside.destroy();
      expect(readdirSync(directory)).to.deep.equal([name]);
    });

  it('suggests setting TMPDIR when the socket cannot be created in any directory', () => {
    expect(() => createSocketPair([join(directory, 'missing')], () => undefined)).to.throw(
      'set TMPDIR',
    );
  });
});
