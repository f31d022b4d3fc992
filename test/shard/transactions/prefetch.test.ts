import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { tooLargeError } from '../../../src/runtime/errors.js';
import { TimeScale } from '../../../src/shard/base/time-scale.js';
import type { ReserveReply } from '../../../src/shard/transactions/calls.js';
import { CoordinatorReader } from '../../../src/shard/transactions/coordinator/coordinator-reader.js';
import { RoundCalls } from '../../../src/shard/transactions/coordinator/round-calls.js';
import { slotOf } from '../../../src/slots/slot.js';

/** Prefetches 600 keys twice from a shard that gives `reply`, and returns the number of keys in each request. */
async function prefetchTwice(reply: () => Promise<ReserveReply>): Promise<number[]> {
  const lengths: number[] = [];
  const reader = new CoordinatorReader({
    clock: systemClock,
    calls: new RoundCalls(() => undefined),
    claim: undefined,
    now: () => ({ wallMs: 1, logMs: 1, scale: TimeScale.identity }),
    locate: (key) => ({ shard: groupId(1), slot: slotOf(key) }),
    listPins: () => expect.fail('a listing'),
    reach: () => ({
      reserve: ({ keys }) => {
        lengths.push(keys.length);
        return reply();
      },
      read: () => expect.fail('a read'),
      check: () => expect.fail('a check'),
    }),
  });
  const predicted = Array.from({ length: 600 }, (_, n) => Buffer.from(`k${n}`));
  await reader.prefetch(predicted);
  await reader.prefetch(predicted);
  return lengths;
}

describe('the prefetch of predicted keys', () => {
  it('D186: goes on after an occupied slot, and asks for its keys again the next time', async () => {
    const lengths = await prefetchTwice(() =>
      Promise.resolve({ kind: 'occupied', keyIndexes: [0] }),
    );
    expect(lengths).to.deep.equal([500, 100, 500, 100]);
  });

  it('D186: ends without an error if a reply would be too large', async () => {
    const lengths = await prefetchTwice(() => Promise.reject(tooLargeError('too many bytes')));
    expect(lengths).to.deep.equal([500]);
  });
});
