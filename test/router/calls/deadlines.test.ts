import { expect } from 'chai';
import fc from 'fast-check';
import { Deadlines, type DeadlineWaiter } from '../../../src/router/calls/deadlines.js';
import { ManualClock } from '../../support/manual-clock.js';

describe('the deadline tracker', () => {
  it('expires each tracked request exactly once and no removed one, after any sequence of additions and removals', () => {
    fc.assert(
      fc.property(fc.array(fc.tuple(fc.nat(5), fc.boolean()), { minLength: 10 }), (steps) => {
        const clock = new ManualClock();
        const [deadlines, model, expired] = [
          new Deadlines(clock),
          new Set<number>(),
          [] as number[],
        ];
        const waits: DeadlineWaiter[] = [];
        for (const [n, enters] of steps) {
          const wait = (waits[n] ??= {
            deadlineMs: clock.monotonicMs() + n,
            expire: () => expired.push(n),
          });
          deadlines[enters ? 'add' : 'remove'](wait);
          model[enters ? 'add' : 'delete'](n);
        }
        clock.jump(100);
        expect(expired).to.deep.equal([...model].sort());
        expect(deadlines.size).to.equal(0);
      }),
    );
  });
});
