/** Tests what gRPC libraries rely on for their retries (gRFC A6) and health checks (gRFC A17). */
import type { ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import {
  extraHealthWatchesMax,
  healthWatchPath,
} from '../../../src/api/grpc/grpc-js/health-watches.js';
import { anonymousCallsMax } from '../../../src/api/grpc/request-budget.js';
import { KvError } from '../../../src/runtime/errors.js';
import { overloadError } from '../../../src/router/admission/admission-queue.js';
import type { UnaryDone, UnaryMethod } from '../../../src/router/calls/unary.js';
import { diskFullError } from '../../../src/shard/base/shard-errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { statusToError } from '../../../src/wire/status.js';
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

const login = { authorization: `Bearer ${tokenOf('ann')}` };
const empty = framed(Buffer.alloc(0));
const afterAttempts = (count: string): object => ({ 'grpc-previous-rpc-attempts': count });

async function readFailure(call: RawCall): Promise<string> {
  await call.closed;
  const { code, outcome } = statusToError(call.headers, 'the node');
  return `${code} ${outcome}`;
}

for (const kind of endpointKinds)
  describe(`retries and health checks of gRPC libraries (${kind} gRPC endpoint)`, () => {
    let port: TestPort;
    let session: ClientHttp2Session;
    let other: ClientHttp2Session;
    /** The error with which every call fails. Without one, calls wait. */
    let failure: KvError | undefined;
    let waiting: UnaryDone[];

    const send = (path: string, headers = {}, body = empty): RawCall =>
      new RawCall(session, path, body, { ...login, ...headers });

    async function watchHealth(connection: ClientHttp2Session, headers = {}): Promise<RawCall> {
      const call = new RawCall(connection, healthWatchPath, empty, headers);
      await new Promise((resolve) => call.stream.once('data', resolve).once('close', resolve));
      return call;
    }

    beforeEach(async () => {
      [failure, waiting] = [undefined, []];
      const handle: UnaryMethod = (_request, _call, done) => {
        if (failure === undefined) waiting.push(done);
        else done(failure, undefined);
      };
      port = await openPort({
        kind,
        clock: new ManualClock(),
        accessControl: new TestControl({ rights: rightsOf({ ann: {} }) }),
        limits: { requestBytesMax: 100 },
        unaryMethods: new Map([rpc.put, rpc.get, rpc.renew].map(({ path }) => [path, handle])),
      });
      [session, other] = [connectTo(port.port), connectTo(port.port)];
    });
    afterEach(async () => {
      session.destroy();
      other.destroy();
      await port.close();
    });

    it('D400: reports an unknown outcome for every failure of a retried write', async () => {
      failure = overloadError;
      const retry = afterAttempts('1');
      for (const [call, expected] of [
        [send(rpc.put.path), 'KV_OVERLOADED notApplied'],
        [send(rpc.put.path, afterAttempts('0')), 'KV_OVERLOADED notApplied'],
        [send(rpc.get.path, retry), 'KV_OVERLOADED notApplied'],
        [send(rpc.put.path, retry), 'KV_OVERLOADED unknown'],
        [send(rpc.put.path, afterAttempts('-x')), 'KV_OVERLOADED unknown'],
        [
          send(rpc.put.path, { ...retry, authorization: 'Bearer old' }),
          'KV_UNAUTHENTICATED unknown',
        ],
        [send(rpc.put.path, retry, framed(Buffer.alloc(200))), 'KV_TOO_LARGE unknown'],
      ] as const)
        expect(await readFailure(call)).to.equal(expected);
    });

    it('D402: asks for a growing delay under overload, and for no retry on a full disk', async () => {
      const unavailable = new KvError('down', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
      for (const [error, attempts, expected] of [
        [overloadError, '0', '100'],
        [overloadError, '3', '800'],
        [overloadError, '999', '2000'],
        [diskFullError(), '0', '-1'],
        [unavailable, '1', undefined],
      ] as const) {
        failure = error;
        const call = send(rpc.put.path, afterAttempts(attempts));
        // A library retries only a trailers-only response, which has no second header block.
        let hasTrailers = false;
        call.stream.on('trailers', () => (hasTrailers = true));
        await call.closed;
        expect([call.headers['grpc-retry-pushback-ms'], hasTrailers]).to.deep.equal([
          expected,
          false,
        ]);
      }
    });

    it('D403: ends the waiting calls of a connection that watches health, and no others', async () => {
      await watchHealth(session);
      const [put, get, renew] = [send(rpc.put.path), send(rpc.get.path), send(rpc.renew.path)];
      const bystander = new RawCall(other, rpc.put.path, empty, login);
      await waitUntil('all calls wait', () => waiting.length === 4);
      port.abandonCalls('it is isolated');
      for (const done of waiting) done(undefined, Buffer.alloc(0));
      expect(await readFailure(put)).to.equal('KV_UNKNOWN_OUTCOME unknown');
      expect(await readFailure(get)).to.equal('KV_UNAVAILABLE notApplied');
      expect(await readFailure(renew)).to.equal('KV_UNAVAILABLE unknown');
      await bystander.closed;
      expect(bystander.status).to.equal('0');
    });

    it("D404: serves a connection's first health watch while all further ones are taken", async () => {
      await Promise.all(
        Array.from({ length: 1 + extraHealthWatchesMax }, () => watchHealth(session, login)),
      );
      expect((await watchHealth(session, login)).status).to.equal('8');
      const first = await watchHealth(other);
      expect(first.bytes).to.be.above(0);
      first.stream.close();
      await waitUntil('the watch has ended', () => port.counted.includes('CANCELLED'));
      expect((await watchHealth(other)).bytes).to.be.above(0);
    });

    it("D404: does not evict a connection's first health watch for other unauthenticated calls", async () => {
      const first = await watchHealth(other);
      const second = await watchHealth(other);
      for (let n = 0; n < anonymousCallsMax; n++)
        new RawCall(session, '/grpc.health.v1.Health/Check', undefined);
      await second.closed;
      expect(first.stream.closed).to.equal(false);
    });
  });
