import { randomBytes } from 'node:crypto';
import { expect } from 'chai';
import fc from 'fast-check';
import { MessageQueue } from '../../../src/api/grpc/lean/message-queue.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { frameMessage } from '../../../src/wire/grpc-frame.js';

describe('the queue that splits the body of a streaming gRPC request into messages', () => {
  it('yields the sent messages, however the body is chunked and whenever they are consumed', () => {
    const anyMessages = fc.array(fc.uint8Array({ maxLength: 60, size: 'max' }));
    const anySteps = fc.infiniteStream(fc.tuple(fc.integer({ min: 1, max: 40 }), fc.boolean()));
    fc.assert(
      fc.property(anyMessages, anySteps, (messages, steps) => {
        const queue = new MessageQueue();
        const taken: (Buffer | undefined)[] = [];
        let rest = Buffer.concat(messages.map(frameMessage));
        for (const [length, takes] of steps) {
          if (rest.length === 0) break;
          queue.push(rest.subarray(0, length));
          rest = rest.subarray(length);
          if (takes) taken.push(queue.takeMessage());
        }
        taken.push(...messages.map(() => queue.takeMessage()));
        expect(taken.filter(Boolean)).to.deep.equal(messages);
        expect(queue.bytes).to.equal(0);
      }),
      { numRuns: 1000 },
    );
  });

  for (const isBacklog of [false, true])
    it(`keeps little spare memory alive with large messages that are taken ${isBacklog ? 'late' : 'at once'}`, () => {
      const messages = [500_000, 20_000, 300_000, 500_000].map((bytes) => randomBytes(bytes));
      const body = Buffer.concat([...messages.map(frameMessage), Buffer.of(0)]);
      const queue = new MessageQueue();
      const results: (Buffer | undefined)[] = [];
      for (let at = 0; at < body.length; at += 16 * KiB) {
        queue.push(body.subarray(at, at + 16 * KiB));
        if (!isBacklog) results.push(queue.takeMessage());
      }
      results.push(...messages.map(() => queue.takeMessage()));
      const taken = results.filter((message) => message !== undefined);
      expect(taken).to.deep.equal(messages);
      // Small buffers share the pool of Node.js, whose size depends on the version.
      const spareBytesMax = Math.max(16 * KiB, Buffer.allocUnsafe(1).buffer.byteLength);
      for (const bytes of [...taken, queue.takeAll()])
        expect(bytes.buffer.byteLength - bytes.length).to.be.at.most(spareBytesMax);
    });
});
