import { expect } from 'chai';
import fc from 'fast-check';
import { MessageQueue } from '../../../src/api/grpc/lean/message-queue.js';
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
});
