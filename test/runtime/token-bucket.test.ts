import { expect } from 'chai';
import { TokenBucket } from '../../src/runtime/token-bucket.js';
import { ManualClock } from '../support/manual-clock.js';

describe('TokenBucket', () => {
  const rate = { perSecond: 10, burst: 2 };

  it('saves only one burst while idle, and charges nothing for a refusal', () => {
    const clock = new ManualClock();
    const bucket = new TokenBucket(clock, rate);
    clock.jump(60_000);
    expect([1, 2, 3].map(() => bucket.tryTake())).to.deep.equal([true, true, false]);
    clock.jump(100);
    expect([1, 2].map(() => bucket.tryTake())).to.deep.equal([true, false]);
  });

  it('adds up debts, and gives the time to pay them at the current rate', () => {
    const clock = new ManualClock();
    const bucket = new TokenBucket(clock, rate);
    expect([2, 5, 5].map((count) => bucket.take(count))).to.deep.equal([0, 500, 1000]);
    clock.jump(400);
    expect(bucket.take(0)).to.equal(600);
    bucket.rate = { perSecond: 100, burst: 2 };
    expect(bucket.take(0)).to.equal(60);
  });

  it('never delays at an infinite rate', () => {
    const bucket = new TokenBucket(new ManualClock(), { perSecond: Infinity, burst: Infinity });
    expect([bucket.take(1e9), bucket.tryTake()]).to.deep.equal([0, true]);
  });
});
