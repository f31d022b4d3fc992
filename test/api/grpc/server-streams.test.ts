/** Tests the streams of pages: scans, and the topology watches that the lean listener relays. */
import { mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { once } from 'node:events';
import { gzipSync } from 'node:zlib';
import type { ClientHttp2Session } from 'node:http2';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { createSocketPair } from '../../../src/api/grpc/lean/relay/socket-pair.js';
import { scanUnreadMsMax, type StreamMethods } from '../../../src/api/grpc/stream-methods.js';
import { KiB } from '../../../src/runtime/bytes.js';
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

const scanPath = '/quorate.v1.KV/Scan';
const watchPath = '/quorate.v1.Topology/Watch';
const empty = framed(Buffer.alloc(0));
const page = {
  kvs: [{ key: Buffer.of(1), value: Buffer.alloc(256 * KiB), revision: 1, expiresAtMs: 0 }],
  cursor: Buffer.alloc(0),
  done: false,
};

for (const kind of endpointKinds)
  describe(`server streams on the ${kind} endpoint`, () => {
    let port: TestPort;
    let clock: ManualClock;
    let session: ClientHttp2Session;
    let scan: StreamMethods['scan'];
    let watch: () => Promise<void>;
    let status: () => Promise<object>;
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
        watch: (_request, sink) => {
          sinks.push(sink);
          return watch();
        },
      };
      port = await openPort({
        kind,
        clock,
        unaryMethods: new Map(),
        streamMethods,
        adminMethods: { Status: () => status() },
      });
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
      watch = () => new Promise((resolve) => (finish = resolve));
      const bystander = new RawCall(session, watchPath, empty);
      await waitUntil('the watch runs', () => sinks.length === 1);
      watch = () => new Promise(() => undefined);
      const leaving = [connectTo(port.port), connectTo(port.port)];
      const calls = leaving.flatMap((each) =>
        Array.from({ length: 650 }, () => new RawCall(each, watchPath, empty)),
      );
      await waitUntil('all watches run', () => sinks.length === 1 + calls.length);
      for (const each of leaving) each.destroy();
      await waitUntil('all are told', () => sinks.slice(1).every(({ ended }) => ended));
      finish();
      expect(await statusOf(bystander)).to.equal('0');
    });

    it('serves a compressed request, and ends the stream at its deadline', async () => {
      const limits: unknown[] = [];
      scan = ({ limit }) => new Promise(() => limits.push(limit));
      const body = framed(gzipSync(rpc.scanPage.request.encode({ limit: 7 })), 1);
      const headers = { 'grpc-encoding': 'gzip', 'grpc-timeout': '1H' };
      const call = new RawCall(session, scanPath, body, headers);
      await waitUntil('the scan runs', () => sinks.length === 1);
      clock.jump(3_600_000);
      await statusOf(call);
      expect(statusToError(call.headers, 'node')).to.include({
        code: 'KV_DEADLINE',
        outcome: 'notApplied',
      });
      expect([limits, sinks[0]?.ended]).to.deep.equal([[7], true]);
    });

    it('accepts a deadline of 30 days', async () => {
      [scan, status] = [roundTrips, () => roundTrips().then(() => ({}))];
      for (const path of [scanPath, rpc.status.path])
        expect(
          await statusOf(new RawCall(session, path, empty, { 'grpc-timeout': '720H' })),
        ).to.equal('0');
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
