import { expect } from 'chai';
import { messageOf } from '../../src/runtime/errors.js';
import { Backoff, pollUntil, retry } from '../../src/runtime/retry.js';
import { ManualClock } from '../support/manual-clock.js';

/** A clock that advances to each timer by itself. */
class SkippingClock extends ManualClock {
  override after(delayMs: number, fire: () => void): () => void {
    setImmediate(() => this.jump(delayMs));
    return super.after(delayMs, fire);
  }
}

describe('pollUntil', () => {
  const times = { intervalMs: 10, timeoutMs: 25 };

  it('returns the first result, even if it is 0', async () => {
    const clock = new SkippingClock();
    expect(await pollUntil(clock, times, () => clock.monotonicMs() >= 20 && 0)).to.equal(0);
    expect(clock.monotonicMs()).to.equal(20);
  });

  it('checks once more after the timeout, and then gives up', async () => {
    const clock = new SkippingClock();
    const checks: number[] = [];
    const result = await pollUntil(clock, times, () => checks.push(clock.monotonicMs()) < 0);
    expect([result, checks]).to.deep.equal([undefined, [0, 10, 20, 30]]);
  });
});

describe('retry', () => {
  const failThreeTimes = (failures: number): Promise<number> =>
    failures < 3 ? Promise.reject(new Error(`attempt ${failures}`)) : Promise.resolve(failures);

  it('pauses for the chosen delays until an attempt succeeds', async () => {
    const clock = new SkippingClock();
    expect(await retry(clock, failThreeTimes, (_, failures) => 10 ** failures)).to.equal(3);
    expect(clock.monotonicMs()).to.equal(1110);
  });

  it('ends with the error that the policy throws', async () => {
    const result = retry(new SkippingClock(), failThreeTimes, (error, failures) => {
      if (failures === 2) throw error;
      return 1;
    });
    expect(await result.catch(messageOf)).to.equal('attempt 1');
  });
});

describe('Backoff', () => {
  it('doubles up to its limit, stays there, and starts again after a reset', () => {
    const backoff = new Backoff(100, 500);
    const delays = Array.from({ length: 2000 }, () => backoff.nextMs());
    expect([...new Set(delays)]).to.deep.equal([100, 200, 400, 500]);
    backoff.reset();
    expect(backoff.nextMs()).to.equal(100);
  });
});
