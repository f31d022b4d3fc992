/**
 * Tests the resource limits for incomplete requests and unauthenticated callers on both endpoints.
 */
import { once } from 'node:events';
import type { ClientHttp2Session } from 'node:http2';
import { Socket } from 'node:net';
import { gzipSync } from 'node:zlib';
import { expect } from 'chai';
import {
  congestionCheckIntervalMs,
  AuthInterceptor,
} from '../../../src/api/grpc/auth-interceptor.js';
import { publicRequestTimeoutMs } from '../../../src/api/grpc/grpc-js/request-guard.js';
import {
  anonymousCallsMax,
  rejectionDelayMsMax,
  stalledAfterMs,
} from '../../../src/api/grpc/request-budget.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { rpc } from '../../../src/wire/rpc.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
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

const check = '/grpc.health.v1.Health/Check';
const watch = '/grpc.health.v1.Health/Watch';
const reflection = '/grpc.reflection.v1.ServerReflection/ServerReflectionInfo';
const login = { authorization: `Bearer ${tokenOf('ann')}` };
const empty = framed(Buffer.alloc(0));
/** A message that is valid for every type, because it has only one unknown field of 100 KiB. */
const large = framed(
  Buffer.concat([Buffer.of(0xfa, 0x7f, 0x80, 0xa0, 6), Buffer.alloc(100 * KiB)]),
);
const [ok, invalid, deadline, exhausted, aborted, unauthenticated] = '0 3 4 8 10 16'.split(' ');

for (const kind of endpointKinds)
  describe(`the memory budget for requests that are still arriving (${kind} gRPC endpoint)`, () => {
    let port: TestPort;
    let clock: ManualClock;
    let session: ClientHttp2Session;
    let other: ClientHttp2Session;
    let statusCalls: number;

    beforeEach(async () => {
      [clock, statusCalls] = [new ManualClock(), 0];
      port = await openPort({
        adminMethods: { Status: () => Promise.resolve({ nodeId: ++statusCalls }) },
        kind,
        clock,
        accessControl: new TestControl({ rights: rightsOf({ ann: {} }) }),
        limits: { unfinishedBytesMax: 250 * KiB, stepBytesMax: 0, requestBytesMax: 200 * KiB },
        unaryMethods: new Map([[rpc.put.path, (_, __, done) => done(undefined, Buffer.alloc(0))]]),
        streamMethods: {
          pipeline: async (requests, sink) => {
            for await (const { id = 0 } of requests) await sink.send({ id });
          },
        },
      });
      [session, other] = [connectTo(port.port), connectTo(port.port)];
      await Promise.all([session, other].map((each) => once(each, 'remoteSettings')));
    });
    afterEach(async () => {
      session.destroy();
      other.destroy();
      await port.close();
    });

    async function statusOf(call: RawCall): Promise<string | undefined> {
      await waitUntil('the call has a status', () => call.status !== undefined);
      return call.status;
    }

    async function roundTrips(): Promise<void> {
      for (let n = 0; n < 5; n++) await new Promise((resolve) => session.ping(resolve));
    }

    /** Sends all but the last byte of a large request, and waits until the node has buffered it. */
    async function stall(path: string, headers: object): Promise<RawCall> {
      const expected = port.budget.bytes + large.length - 1;
      const call = new RawCall(session, path, undefined, { ...login, ...headers });
      call.stream.write(large.subarray(0, -1));
      await waitUntil('the node holds the request', () => port.budget.bytes === expected);
      return call;
    }

    for (const [what, path, headers, evicted] of [
      ['puts', rpc.put.path, {}, exhausted],
      ['admin calls', rpc.status.path, {}, exhausted],
      ['Pipelines', rpc.pipeline.path, {}, aborted],
    ] as const)
      it(`D75: limits the memory of incomplete ${what} across connections, and evicts stalled ones`, async () => {
        const [first, second] = [await stall(path, headers), await stall(path, headers)];
        const next = (): RawCall => new RawCall(other, path, large, { ...login, ...headers });
        expect(await statusOf(next())).to.equal(evicted);
        expect(await statusOf(new RawCall(other, rpc.put.path, empty, login))).to.equal(ok);
        clock.jump(stalledAfterMs);
        expect(await statusOf(next())).to.equal(ok);
        expect(await statusOf(first)).to.equal(evicted);
        second.end(large.subarray(-1));
        expect(await statusOf(second)).to.equal(ok);
        (await stall(path, headers)).stream.destroy(new Error('given up'));
        await waitUntil('all bytes are given back', () => port.budget.bytes === 0);
      });

    it('charges a stream of batches only for the batch that has not fully arrived', async () => {
      const body = Buffer.concat(Array.from({ length: 2 }, () => large));
      const call = new RawCall(session, rpc.pipeline.path, undefined, login);
      for (let n = 1; n <= 3; n++) {
        call.stream.write(body);
        await waitUntil('both are answered', () => call.bytes === n * 2 * 5);
      }
      expect(port.budget.bytes).to.equal(0);
    });

    it('rejects an oversized unauthenticated RPC, also if it is oversized only after decompression', async () => {
      const unfinished = new RawCall(session, check, undefined);
      unfinished.stream.write(large.subarray(0, KiB));
      const packed = framed(gzipSync(large.subarray(5)), 1);
      const compressed = new RawCall(session, watch, packed, { 'grpc-encoding': 'gzip' });
      expect(await statusOf(unfinished)).to.equal(exhausted);
      expect(await statusOf(compressed)).to.equal(exhausted);
    });

    it('ends an unauthenticated RPC that sends an endless stream of small messages', async () => {
      const call = new RawCall(session, reflection, undefined);
      call.stream.write(Buffer.alloc(5 * 1000));
      expect(await statusOf(call)).to.equal(invalid);
    });

    it('times out an unauthenticated RPC whose request never completes, but not a health watch', async () => {
      const [unfinished, watcher] = [undefined, empty].map(
        (body) => new RawCall(session, watch, body),
      );
      await waitUntil('the watch has begun', () => (watcher?.bytes ?? 0) > 0);
      clock.jump(publicRequestTimeoutMs);
      await waitUntil('the deadline', () => unfinished?.status === deadline);
      expect(watcher?.stream.closed).to.equal(false);
    });

    for (const [what, path, headers, ms] of [
      ['a put at its deadline', rpc.put.path, { 'grpc-timeout': '200m' }, 200],
      ['a put at the default deadline', rpc.put.path, {}, defaultLimits.timeoutMsDefault],
      ['a scan at its deadline', rpc.scan.path, { 'grpc-timeout': '200m' }, 200],
      ['a topology watch at its deadline', rpc.watchTopology.path, { 'grpc-timeout': '1S' }, 1000],
    ] as const)
      it(`ends the incomplete request of ${what}, and frees its memory`, async () => {
        const call = await stall(path, headers);
        clock.jump(ms);
        expect(await statusOf(call)).to.equal(deadline);
        expect(port.budget.bytes).to.equal(0);
      });

    it('rejects a compressed request that is one byte too large', async () => {
      const body = framed(gzipSync(Buffer.alloc(200 * KiB + 1)), 1);
      const call = new RawCall(session, rpc.put.path, body, { ...login, 'grpc-encoding': 'gzip' });
      expect(await statusOf(call)).to.equal(invalid);
    });

    it('D75: evicts the oldest unauthenticated RPCs, and keeps serving health checks and users', async () => {
      const ofUser = new RawCall(other, watch, empty, login);
      const watcher = new RawCall(other, watch, empty, { authorization: 'Bearer wrong' });
      await waitUntil('both watch', () => ofUser.bytes > 0 && watcher.bytes > 0);
      const calls = Array.from(
        { length: anonymousCallsMax + 10 },
        () => new RawCall(session, check, undefined),
      );
      const ended = (): RawCall[] => calls.filter(({ status }) => status === exhausted);
      await waitUntil('ten are given up', () => ended().length === 10 && watcher.stream.closed);
      expect(calls.slice(0, 10).every((call) => ended().includes(call))).to.equal(true);
      expect(await statusOf(new RawCall(other, check, empty))).to.equal(ok);
      expect(await statusOf(new RawCall(other, rpc.put.path, large, login))).to.equal(ok);
      expect(ofUser.stream.closed).to.equal(false);
    });

    it('never executes an evicted call, even if its request then completes', async () => {
      const evicted = new RawCall(session, rpc.status.path, undefined, login);
      evicted.stream.write(large);
      await waitUntil('the node holds it', () => port.budget.bytes === large.length);
      await stall(rpc.put.path, {});
      clock.jump(stalledAfterMs);
      expect(await statusOf(new RawCall(other, rpc.put.path, large, login))).to.equal(ok);
      expect(await statusOf(evicted)).to.equal(exhausted);
      evicted.stream.end();
      await roundTrips();
      expect(statusCalls).to.equal(0);
    });

    it('delays the rejection of an unauthenticated RPC until its body has arrived or a timeout passes', async () => {
      const slow = new RawCall(session, rpc.put.path, undefined);
      const endless = new RawCall(session, rpc.put.path, undefined);
      await roundTrips();
      expect([slow.status, endless.status]).to.deep.equal([undefined, undefined]);
      slow.end(large);
      expect(await statusOf(slow)).to.equal(unauthenticated);
      clock.jump(rejectionDelayMsMax);
      expect(await statusOf(endless)).to.equal(unauthenticated);
    });

    it('rejects an unauthenticated stream of batches immediately, because its client waits for a reply before it ends the stream', async () => {
      const call = new RawCall(session, rpc.pipeline.path, undefined);
      expect(await statusOf(call)).to.equal(unauthenticated);
    });

    it('states the full size of an oversized request in the error', async () => {
      const call = new RawCall(session, rpc.put.path, framed(Buffer.alloc(2_000_000)), login);
      expect(await statusOf(call)).to.equal(invalid);
      expect(decodeURIComponent(String(call.headers['grpc-message']))).to.contain(
        'request is 2000000 bytes',
      );
    });
  });

describe('a connection whose client leaves its socket unread', () => {
  for (const [what, path, authorization, looks, isClosed] of [
    ['is closed if unauthenticated', check, undefined, [true, true], true],
    ['stays open if the client reads at times', check, undefined, [true, false, true], false],
    ['stays open if authenticated', rpc.put.path, login.authorization, [true, true], false],
  ] as const)
    it(what, () => {
      const clock = new ManualClock();
      const accessControl = new TestControl({ rights: rightsOf({ ann: {} }) });
      const terms = {
        clock,
        accessControl,
        limits: defaultLimits,
        deadlines: new Deadlines(clock),
      };
      const state = { isCongested: false, isClosed: false };
      new AuthInterceptor(terms, new Socket(), {
        sendGoaway: () => undefined,
        destroy: () => (state.isClosed = true),
        isCongested: () => state.isCongested,
      }).authorize({ path, authorization, cluster: undefined });
      for (state.isCongested of looks) clock.jump(congestionCheckIntervalMs);
      expect(state.isClosed).to.equal(isClosed);
    });
});
