import { expect } from 'chai';
import { ClientBackoff, Throttle } from '../../src/cluster/migration/throttle.js';
import { ManualClock } from '../support/manual-clock.js';

describe('migration throttling', () => {
  it('paces the transfer at the currently configured rate', () => {
    const clock = new ManualClock();
    const throttle = new Throttle(clock);
    throttle.add(100_000);
    expect(throttle.waitMs(100_000)).to.equal(1000);
    clock.jump(500);
    expect(throttle.waitMs(100_000)).to.equal(500);
    expect(throttle.waitMs(1_000_000), 'ten times faster').to.equal(50);
    clock.jump(50);
    expect(throttle.waitMs(1_000_000)).to.equal(0);
  });

  it('credits all the time spent sending a chunk, but at most 100 ms of idle time', () => {
    const clock = new ManualClock();
    const throttle = new Throttle(clock);
    clock.jump(700);
    throttle.add(100_000);
    expect(throttle.waitMs(100_000)).to.equal(300);
    clock.jump(60_000);
    expect(throttle.waitMs(100_000)).to.equal(0);
    throttle.add(100_000);
    expect(throttle.waitMs(100_000)).to.equal(900);
  });

  it('under client load, pauses after each chunk for as long as sending the chunk took, up to one second', () => {
    const clock = new ManualClock();
    const courtesy = new ClientBackoff(clock);
    courtesy.begin(1000);
    clock.jump(300);
    expect(courtesy.backoffMs(1000 + 29), 'below 100 operations a second').to.equal(0);
    expect(courtesy.backoffMs(1000 + 30)).to.equal(300);
    clock.jump(5000);
    expect(courtesy.backoffMs(9000)).to.equal(1000);
  });

  it('shortens the pause after a chunk by the time already spent waiting for the rate limit', () => {
    const clock = new ManualClock();
    const courtesy = new ClientBackoff(clock);
    courtesy.begin(0);
    courtesy.addIdleTime(100);
    clock.jump(300);
    expect(courtesy.backoffMs(9000), '200 of work, 100 of rest').to.equal(100);
    courtesy.addIdleTime(200);
    expect(courtesy.backoffMs(9000)).to.equal(0);
  });
});
