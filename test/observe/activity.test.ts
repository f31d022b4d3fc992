import { expect } from 'chai';
import type { Activity } from '../../proto/messages.js';
import {
  ActivityCounter,
  ActivityHistory,
  bucketBoundsMs,
  estimatePercentileMs,
} from '../../src/observe/activity.js';
import { Meters } from '../../src/observe/meters.js';
import { ManualClock } from '../support/manual-clock.js';

const summarize = ({ buckets, errors }: Activity): number[] => [
  buckets.reduce((sum, count) => sum + count, 0),
  errors,
];

describe('the history of rates and latencies', () => {
  it('estimates a percentile within the width of its bucket', () => {
    const counter = new ActivityCounter();
    for (const ms of [0.1, 1, 3, 77, 9000]) {
      counter.add(ms, 100, 0);
      expect(estimatePercentileMs(counter.take().buckets, 0.5)).to.be.within(ms / 1.42, ms * 1.42);
    }
    counter.add(0, 1, 0);
    counter.add(1e9, 1, 0);
    const { buckets } = counter.take();
    expect(estimatePercentileMs(buckets, 0.5)).to.equal(bucketBoundsMs[0]);
    expect(estimatePercentileMs(buckets, 0.99)).to.equal(bucketBoundsMs.at(-1));
    expect(estimatePercentileMs([], 0.5)).to.equal(null);
  });

  it('counts the operations of clients, but no forwarded, redirected, blocking or administrative request', () => {
    const meters = new Meters(new ManualClock());
    meters.startRpc('Put', false)('OK');
    meters.startRpc('Get', false)('UNAVAILABLE');
    meters.startBatch()(10, 2);
    meters.startRpc('Put', false)('UNAVAILABLE', true);
    meters.startRedisCommands()('blpop', '', 1, true);
    meters.startRpc('Put', true)('OK');
    for (const method of ['Status', 'Batch', 'Pipeline']) meters.startRpc(method, false)('OK');
    for (const error of ['', 'MOVED', 'ASK', 'WRONGTYPE'])
      meters.startRedisCommands()('get', error, 1, false);
    expect(summarize(meters.activity.grpc.take())).to.deep.equal([12, 3]);
    expect(summarize(meters.activity.redis.take())).to.deep.equal([2, 1]);
  });

  it('keeps 15 minutes of samples at multiples of 5 s, in order even if the clock is set back', () => {
    const clock = new ManualClock();
    clock.jump(1000);
    const history = new ActivityHistory(new Meters(clock).activity, clock);
    history.start();
    const advance = (seconds: number): number[] => {
      for (let second = 0; second < seconds; second++) clock.jump(1000);
      return history.read().samples.map(({ endMs }) => endMs);
    };
    const times = advance(1000);
    const last = clock.wallMs() - 1000;
    expect(times).to.deep.equal(Array.from({ length: 180 }, (_, n) => last - (179 - n) * 5000));
    expect(history.read(last - 5000).samples).to.have.length(1);
    clock.wallOffsetMs -= 60_000;
    const later = advance(10);
    expect(later).to.deep.equal([...new Set(later)].sort((a, b) => a - b));
    expect(later.at(-1)).to.be.at.most(clock.wallMs());
    history.close();
    expect(clock.timersSet).to.equal(0);
  });
});
