import type { ClientHttp2Session } from 'node:http2';
import { PassThrough } from 'node:stream';
import { expect } from 'chai';
import { callsPerTickMax, InputPacer } from '../../../src/api/grpc/lean/input-pacer.js';
import { parkIntervalMs, ReplyBudget } from '../../../src/api/grpc/reply-flow.js';
import { holdMsMax } from '../../../src/api/http2/skipped-streams.js';
import { BatchPipeline, type BatchExecutor } from '../../../src/api/services/batch-pipeline.js';
import { emptyPermissions, type Permissions } from '../../../src/auth/permissions.js';
import { defaultLimits as limits } from '../../../src/config/limits.js';
import { admissionCounts } from '../../../src/observe/keyspace-counts.js';
import {
  AdmissionQueue,
  overloadError,
  tickCostMax,
} from '../../../src/router/admission/admission-queue.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { forwardedHeader, type UnaryMethod } from '../../../src/router/calls/unary.js';
import type { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { clusterHeader } from '../../../src/wire/identity-check.js';
import { statusToError } from '../../../src/wire/status.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { HeldTicks, ManualClock } from '../../support/manual-clock.js';
import {
  connectTo,
  endpointKinds,
  framed,
  openPort,
  RawCall,
  waitUntil,
  type TestPort,
} from '../client-port.js';

const [answered, locked] = [Buffer.of(1), Buffer.of(0)];
const login = { authorization: `Bearer ${tokenOf('ann')}` };

for (const kind of endpointKinds)
  describe(`an overloaded ${kind} endpoint`, () => {
    let clock: HeldTicks;
    let admission: AdmissionQueue;
    let port: TestPort;
    let session: ClientHttp2Session;
    let started: number;
    let auth: { rights: Permissions };
    let accessControl: TestControl;

    beforeEach(async () => {
      [clock, started] = [new HeldTicks(), 0];
      admission = new AdmissionQueue(clock, () => 0);
      auth = { rights: emptyPermissions };
      accessControl = new TestControl(auth);
      const serve: UnaryMethod = (request, _call, done) => {
        started++;
        if (answered.equals(request)) done(undefined, request);
      };
      const terms = { clock, admission, limits, deadlines: new Deadlines(clock) };
      const execute: BatchExecutor = (_request, _call, done) => {
        started++;
        done({ results: [] });
      };
      port = await openPort({
        kind,
        clock,
        admission,
        accessControl,
        cluster: () => 'ours',
        unaryMethods: new Map([rpc.get, rpc.put, rpc.renew].map(({ path }) => [path, serve])),
        streamMethods: {
          pipeline: (requests, sink) => new BatchPipeline(terms, execute, sink).serve(requests),
        },
      });
      session = connectTo(port.port);
    });

    afterEach(async () => {
      clock.release();
      session.destroy();
      await port.close();
    });

    const call = (path: string, request: Uint8Array = answered): RawCall =>
      new RawCall(session, path, framed(request));
    const awaitStatus = async (sent: RawCall): Promise<number> => {
      await sent.closed;
      return Number(sent.status);
    };

    async function fillQueue(): Promise<RawCall[]> {
      admission.charge(tickCostMax);
      const calls = Array.from({ length: 20 }, () => call(rpc.put.path));
      await waitUntil('all wait', () => admission.length === 20);
      return calls;
    }

    it('D304: refuses new puts, serves renewals at once, and the waiting calls later', async () => {
      const waiting = await fillQueue();
      clock.jump(6000);
      expect(admission.delayMs).to.equal(6000);
      const refused = call(rpc.put.path);
      await waitUntil('the put is refused', () => port.counted.length === 1);
      expect(await awaitStatus(call(rpc.renew.path))).to.equal(0);
      clock.jump(holdMsMax);
      expect(await awaitStatus(refused)).to.equal(8);
      expect(started).to.equal(1);
      clock.release();
      for (const each of waiting) expect(await awaitStatus(each)).to.equal(0);
    });

    /** Sends a put to an overloaded node whose clock stands still, and waits for the answer. */
    async function putWith(headers: object, request: Uint8Array = answered): Promise<RawCall> {
      const sent = new RawCall(session, rpc.put.path, framed(request), headers);
      await sent.closed;
      return sent;
    }

    it('refuses small and large calls with a short timeout at once, and counts them', async () => {
      await fillQueue();
      clock.jump(6000);
      const before = admissionCounts.refused;
      for (const request of [answered, Buffer.alloc(limits.requestBytesMax)]) {
        const { headers, stream } = await putWith({ 'grpc-timeout': '100m' }, request);
        const { message, fields } = statusToError(headers, '');
        expect(message).to.equal(overloadError.message);
        expect(fields).to.include({
          code: 'KV_OVERLOADED',
          outcome: 'notApplied',
          retryAfterMs: 100,
        });
        expect([headers['grpc-retry-pushback-ms'], stream.rstCode]).to.deep.equal(['100', 0]);
      }
      expect(admissionCounts.refused - before).to.equal(2);
      expect(port.counted).to.deep.equal(['RESOURCE_EXHAUSTED', 'RESOURCE_EXHAUSTED']);
    });

    it('D821: gives other errors, retried calls and forwarded calls their own answers', async () => {
      await fillQueue();
      clock.jump(6000);
      const before = admissionCounts.refused;
      const getError = async (headers: object): Promise<KvError> =>
        statusToError((await putWith(headers)).headers, '');
      expect((await getError({ [clusterHeader]: 'other' })).code).to.equal('KV_WRONG_CLUSTER');
      expect((await getError({ 'grpc-timeout': 'soon' })).code).to.equal('KV_INVALID');
      expect((await getError({ 'grpc-timeout': '0m' })).code).to.equal('KV_DEADLINE');
      expect((await putWith({ 'content-type': 'text/plain' })).headers[':status']).to.equal(415);
      expect((await putWith({ [forwardedHeader]: '1' })).status).to.equal('0');
      expect(admissionCounts.refused).to.equal(before);
      const { fields } = await getError({
        'grpc-previous-rpc-attempts': '1',
        'grpc-timeout': '100m',
      });
      expect(fields).to.include({ code: 'KV_OVERLOADED', outcome: 'unknown', retryAfterMs: 200 });
    });

    it('D821: gives a call with a bad or missing token its authentication error', async () => {
      await fillQueue();
      auth.rights = rightsOf({ ann: { write: [''] } });
      accessControl.reload();
      clock.jump(6000);
      const before = admissionCounts.refused;
      const codes: string[] = [];
      for (const credentials of [{}, { authorization: 'Bearer wrong' }, login]) {
        const { headers } = await putWith({ ...credentials, 'grpc-timeout': '100m' });
        codes.push(statusToError(headers, '').code);
      }
      expect(codes).to.deep.equal(['KV_UNAUTHENTICATED', 'KV_UNAUTHENTICATED', 'KV_OVERLOADED']);
      expect(admissionCounts.refused - before).to.equal(1);
    });

    if (kind === 'lean')
      it('D821: refuses a call before its body arrives', async () => {
        await fillQueue();
        clock.jump(6000);
        const sent = new RawCall(session, rpc.put.path, undefined, { 'grpc-timeout': '100m' });
        await waitUntil('it is refused', () => port.counted.length === 1);
        sent.end(framed(answered));
        expect([await awaitStatus(sent), started]).to.deep.equal([8, 0]);
      });

    it('refuses the calls and batches that reach the front just before their deadline', async () => {
      const waiting = await fillQueue();
      const operations = Array.from({ length: 40 }, () => ({ get: { key: answered } }));
      const stream = call(rpc.pipeline.path, rpc.pipeline.request.encode({ id: 1, operations }));
      await waitUntil('the batch waits', () => admission.length === 21);
      clock.jump(limits.timeoutMsDefault - 100);
      clock.release();
      const statuses = await Promise.all([...waiting, stream].map(awaitStatus));
      // With eight calls left, the connection is light, and gets no more refusals.
      expect(statuses.filter((status) => status === 8)).to.have.length(12);
      expect([started, admission.length]).to.deep.equal([8, 0]);
    });

    it('never starts the calls of a client that has gone', async () => {
      await fillQueue();
      session.destroy();
      await waitUntil('none waits', () => admission.length === 0);
      clock.release();
      await clock.settle();
      expect(started).to.equal(0);
    });

    it('queues the batches of a pipeline', async () => {
      admission.charge(tickCostMax);
      const stream = call(
        rpc.pipeline.path,
        rpc.pipeline.request.encode({ id: 1, operations: [] }),
      );
      await waitUntil('it waits', () => admission.length === 1);
      expect(started).to.equal(0);
      clock.release();
      expect([await awaitStatus(stream), started]).to.deep.equal([0, 1]);
    });

    it('D305: serves a read behind many that wait for a lock', async () => {
      clock.release();
      for (let n = 0; n < 40; n++) call(rpc.get.path, locked);
      const free = call(rpc.get.path);
      await awaitStatus(call(rpc.put.path));
      expect(started).to.equal(33);
      for (let n = 0; n < 2; n++) clock.jump(parkIntervalMs);
      expect(await awaitStatus(free)).to.equal(0);
    });
  });

describe('the quota of parked calls', () => {
  it('D305: is bounded, and is free again when they end', () => {
    const clock = new ManualClock();
    const budget = new ReplyBudget({ limits, clock, deadlines: new Deadlines(clock) });
    for (let round = 0; round < 2; round++) {
      const generations: number[] = [];
      for (let n = 0; n < 100; n++) {
        while (budget.hasCapacity(true)) generations.push(budget.begin(true));
        budget.parkSlowCalls();
      }
      expect(generations).to.have.length(256 + 32);
      for (const generation of generations) budget.end(true, undefined, generation);
    }
  });
});

describe('the input of many busy gRPC connections', () => {
  it('D302: is parsed over several ticks, in turn and without loss', async () => {
    const clock = new HeldTicks();
    const pacer = new InputPacer(clock);
    const parsed: string[] = [];
    for (const name of 'abc') {
      const socket = new PassThrough();
      socket.on('data', (chunk: Buffer) => {
        if (pacer.defer(socket, chunk)) return;
        parsed.push(chunk.toString().trim());
        for (let n = 0; n < callsPerTickMax; n++) pacer.countCall();
      });
      for (const n of '12') socket.write(`${name}${n}`.padEnd(1000));
    }
    await clock.settle();
    expect(parsed).to.deep.equal(['a1']);
    clock.release();
    await clock.settle();
    expect(parsed).to.deep.equal(['a1', 'a2', 'b1', 'c1', 'b2', 'c2']);
  });
});
