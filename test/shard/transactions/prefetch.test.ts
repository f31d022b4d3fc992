import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { TimeScale } from '../../../src/shard/base/time-scale.js';
import { CoordinatorReader } from '../../../src/shard/transactions/coordinator/coordinator-reader.js';
import { RoundCalls } from '../../../src/shard/transactions/coordinator/round-calls.js';
import { slotOf } from '../../../src/slots/slot.js';

describe('the prefetch of predicted keys', () => {
  it('D186: goes on after an occupied slot, and asks for its keys again the next time', async () => {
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
          return Promise.resolve({ kind: 'occupied', keyIndexes: [0] });
        },
        read: () => expect.fail('a read'),
        check: () => expect.fail('a check'),
      }),
    });
    const predicted = Array.from({ length: 600 }, (_, n) => Buffer.from(`k${n}`));
    await reader.prefetch(predicted);
    await reader.prefetch(predicted);
    expect(lengths).to.deep.equal([500, 100, 500, 100]);
  });
});
