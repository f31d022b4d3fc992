import { expect } from 'chai';
import type { BatchReply, BatchRequest } from '../../proto/messages.js';
import { BatchPipeline } from '../../src/api/services/batch-pipeline.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { defaultLimits } from '../../src/config/limits.js';
import { ManualClock } from '../support/manual-clock.js';

const value = Buffer.alloc(100_000);
const kv = { key: Buffer.from('k'), value, revision: 1, expiresAtMs: 0 };
const length = 200;

async function* requests(): AsyncGenerator<BatchRequest> {
  for (let id = 1; id <= length; id++) {
    await Promise.resolve();
    yield { id, operations: [{ get: { key: kv.key } }] };
  }
}

describe('the Pipeline RPC (a bidirectional stream of batches)', () => {
  it('applies backpressure to a slow reader, bounding the memory of queued replies', async () => {
    const clock = new ManualClock();
    const limits = { ...defaultLimits, unreadBytesMax: 1_000_000 };
    const deadlines = new Deadlines(clock);
    let begun = 0;
    const unread: (() => void)[] = [];
    const sent: (number | undefined)[] = [];
    const pipeline = new BatchPipeline(
      { clock, limits, deadlines },
      (_request, _call, done) => {
        begun += 1;
        setImmediate(() => {
          done({ results: [{ get: { found: true, kv } }] });
        });
      },
      {
        ended: false,
        isRetried: false,
        access: () => undefined,
        send: ({ id }: BatchReply) => {
          sent.push(id);
          return new Promise((resolve) => unread.push(resolve));
        },
      },
    );
    const served = pipeline.serve(requests());
    await clock.settle();
    // Up to 32 batches may start before the reply size is known.
    expect(begun).to.be.within(10, 32 + 10);
    let isOver = false;
    void served.then(() => (isOver = true));
    while (!isOver) {
      unread.shift()?.();
      await new Promise((resolve) => setImmediate(resolve));
    }
    expect(new Set(sent).size).to.equal(length);
    expect(deadlines.size).to.equal(0);
  });

  it('closes the stream when a reply cannot be sent, even if the client is idle', async () => {
    const clock = new ManualClock();
    const terms = { clock, limits: defaultLimits, deadlines: new Deadlines(clock) };
    const silent: AsyncIterable<BatchRequest> = {
      async *[Symbol.asyncIterator]() {
        yield { id: 1, operations: [] };
        await new Promise(() => undefined);
      },
    };
    const pipeline = new BatchPipeline(
      terms,
      (_request, _call, done) => {
        done({ results: [] });
      },
      {
        ended: false,
        isRetried: false,
        access: () => undefined,
        send: () => Promise.reject(new Error('not read')),
      },
    );
    const problem: unknown = await pipeline.serve(silent).catch((error: unknown) => error);
    expect(String(problem)).to.equal('Error: not read');
  });
});
