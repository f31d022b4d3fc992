import { Readable } from 'node:stream';
import type { ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import type { BatchReply } from '../../../proto/messages.js';
import { BatchPipeline, type BatchExecutor } from '../../../src/api/services/batch-pipeline.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { defaultLimits } from '../../../src/config/limits.js';
import {
  CallMemory,
  progressIntervalMs,
  UnreadReplies,
} from '../../../src/router/memory/call-memory.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import type { UnaryDone, UnaryMethod } from '../../../src/router/calls/unary.js';
import { rpc } from '../../../src/wire/rpc.js';
import { collectGarbage } from '../../support/garbage-collection.js';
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

const small = Buffer.of(1);
const large = Buffer.alloc(200 * KiB);
const kv = { key: small, value: large, revision: 1, expiresAtMs: 0 };

for (const kind of endpointKinds)
  describe(`the memory of all gRPC calls on the ${kind} endpoint`, () => {
    let clock: ManualClock;
    let memory: CallMemory;
    let port: TestPort;
    let sessions: ClientHttp2Session[];
    /** The unary calls that wait for the test to answer them. */
    let running: UnaryDone[];
    let lastPutBuffer: WeakRef<ArrayBufferLike> | undefined;

    beforeEach(async () => {
      [clock, sessions, running] = [new ManualClock(), [], []];
      memory = new CallMemory(MiB, clock, () => undefined);
      const hold: UnaryMethod = (_request, _call, done) => {
        running.push(done);
      };
      const terms = { clock, memory, limits: defaultLimits, deadlines: new Deadlines(clock) };
      const readLarge: BatchExecutor = (request, call, done) => {
        const value = request.operations?.[0]?.put?.value;
        lastPutBuffer = value && new WeakRef(value.buffer);
        call.reservation?.grow(large.length);
        done({ results: [{ get: { found: true, kv } }] });
      };
      port = await openPort({
        kind,
        clock,
        memory,
        unaryMethods: new Map([rpc.get, rpc.put, rpc.renew].map(({ path }) => [path, hold])),
        streamMethods: {
          pipeline: (requests, sink) => new BatchPipeline(terms, readLarge, sink).serve(requests),
          range: async (_request, sink) => {
            while (!sink.ended) await sink.send({ kvs: [kv, kv] });
          },
        },
      });
    });

    afterEach(async () => {
      for (const session of sessions) session.destroy();
      await port.close();
      await waitUntil(
        'all memory is released',
        () => memory.bytes === 0 && memory.expectedBytes === 0,
      );
    });

    /** Makes a call on a new connection, whose client reads nothing if `windowBytes` is 0. */
    function call(path: string, messages: readonly Uint8Array[], windowBytes?: number): RawCall {
      const session = connectTo(port.port, windowBytes);
      sessions.push(session);
      return new RawCall(session, path, Buffer.concat(messages.map((each) => framed(each))));
    }

    async function awaitEviction(): Promise<void> {
      await waitUntil('the memory is full', () => memory.bytes >= MiB);
      for (let check = 0; check < 3; check++) {
        await clock.settle();
        clock.jump(progressIntervalMs);
      }
      await waitUntil('stalled readers are gone', () => memory.bytes <= 0.75 * MiB);
    }

    it('D261: rejects large requests beyond the limit with the reason, and still runs small ones', async () => {
      const puts = Array.from({ length: 10 }, () => call(rpc.put.path, [large]));
      const listRejected = (): RawCall[] => puts.filter(({ status }) => status !== undefined);
      await waitUntil('all have arrived', () => running.length + listRejected().length === 10);
      expect(running).to.have.length(6);
      expect(listRejected()[0]?.headers['grpc-message']).to.contain('--memory-mib');
      call(rpc.put.path, [small]);
      await waitUntil('the small put runs', () => running.length === 7);
    });

    it('never rejects the renewal of a lease', async () => {
      const others = memory.reserve(10 * MiB);
      call(rpc.renew.path, [small]);
      await waitUntil('the renewal runs', () => running.length === 1);
      others.release();
    });

    it('bounds the unread replies of many connections, and disconnects some of them', async () => {
      for (let n = 0; n < 20; n++) call(rpc.get.path, [small], 0);
      await waitUntil('all run', () => running.length === 20);
      for (const done of running) done(undefined, large);
      expect(memory.bytes).to.be.at.most(MiB + large.length);
      const others = memory.reserve(100 * KiB);
      await awaitEviction();
      others.release();
    });

    it('resets a Pipeline stream whose client never reads', async () => {
      const batch = rpc.batch.request.encode({ operations: [{ get: { key: small } }] });
      const { closed } = call(
        rpc.pipeline.path,
        Array.from({ length: 100 }, () => batch),
        0,
      );
      const others = memory.reserve((0.7 * MiB) | 0);
      await awaitEviction();
      await closed;
      others.release();
    });

    if (kind === 'lean')
      it('frees the last batch of an idle Pipeline stream', async () => {
        const session = connectTo(port.port);
        sessions.push(session);
        const pipeline = new RawCall(session, rpc.pipeline.path, undefined);
        const operations = [{ put: { key: small, value: large } }];
        pipeline.stream.write(framed(rpc.batch.request.encode({ operations })));
        await waitUntil('the batch is answered', () => pipeline.bytes > large.length);
        await waitUntil('its buffer is freed', () => {
          collectGarbage();
          return lastPutBuffer !== undefined && lastPutBuffer.deref() === undefined;
        });
      });

    it('resets a Range stream whose client never reads', async () => {
      const { closed } = call(rpc.range.path, [rpc.range.request.encode({})], 0);
      const others = memory.reserve((0.7 * MiB) | 0);
      await awaitEviction();
      await closed;
      others.release();
    });
  });

describe('the memory of many Pipeline streams', () => {
  it('D261: refuses large batches beyond the limit as they arrive, and still runs small ones', async () => {
    const clock = new ManualClock();
    const memory = new CallMemory(MiB, clock, () => undefined);
    const terms = { clock, memory, limits: defaultLimits, deadlines: new Deadlines(clock) };
    const replies: BatchReply[] = [];
    const running: ((reply: BatchReply) => void)[] = [];
    const sink = {
      ended: false,
      isRetried: false,
      access: () => undefined,
      send: (reply: BatchReply) => Promise.resolve(void replies.push(reply)),
    };
    const serve = (value: Buffer): Promise<void> =>
      new BatchPipeline(terms, (_request, _call, done) => void running.push(done), sink).serve(
        Readable.from([1, 2].map((id) => ({ id, operations: [{ put: { key: small, value } }] }))),
      );
    const streams = Array.from({ length: 20 }, () => serve(large));
    await waitUntil('all have arrived', () => running.length + replies.length === 40);
    expect(running).to.have.length(6);
    expect(memory.bytes).to.be.below(MiB + large.length);
    for (const { id, results } of replies) {
      expect(id).to.be.oneOf([1, 2]);
      expect(results?.map(({ error }) => error?.code)).to.deep.equal(['KV_OVERLOADED']);
    }
    streams.push(serve(small));
    await waitUntil('the small batches run', () => running.length === 8);
    for (const done of running) done({ results: [] });
    await Promise.all(streams);
    expect(memory.bytes).to.equal(0);
  });
});

describe('the choice of the gRPC readers to disconnect', () => {
  it('takes the largest that make no progress, and only as many as needed', () => {
    const clock = new ManualClock();
    const memory = new CallMemory(10 * MiB, clock, () => undefined);
    const disconnected: number[] = [];
    for (const mib of [1, 5, 3]) {
      const replies: UnreadReplies = new UnreadReplies(memory, {
        flushedBytes: () => (mib === 5 ? clock.monotonicMs() * KiB : 0),
        disconnect: () => {
          disconnected.push(mib);
          replies.set(0);
        },
      });
      replies.set(mib * MiB);
    }
    for (let check = 0; check < 5; check++) clock.jump(progressIntervalMs);
    expect(disconnected).to.deep.equal([3]);
  });
});
