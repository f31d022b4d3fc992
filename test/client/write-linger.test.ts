import { expect } from 'chai';
import { WriteLinger } from '../../src/client/batching/write-linger.js';
import { connect, QuorateClient } from '../../src/client/index.js';
import { ManualClock } from '../support/manual-clock.js';

const write = { isWrite: true, bytes: 100, deadline: Infinity };
const read = { ...write, isWrite: false };
const repeat = <T>(count: number, item: T): T[] => Array.from({ length: count }, () => item);
const failOnExpiry = (): void => {
  throw new Error('the linger time has expired');
};

describe('the lingering of writes in the client', () => {
  let clock: ManualClock;
  beforeEach(() => {
    clock = new ManualClock();
  });

  it('holds a write only while more than 16 are in flight', () => {
    const linger = new WriteLinger(clock, 1000, failOnExpiry);
    linger.beginBatch([...repeat(16, write), ...repeat(100, read)]);
    expect(linger.holds([write])).to.equal(false);
    const endBatch = linger.beginBatch([write]);
    expect(linger.holds([write])).to.equal(true);
    endBatch();
    expect(linger.holds([write])).to.equal(false);
  });

  it('does not hold a read, 128 writes, 64 KiB or an empty queue', () => {
    const linger = new WriteLinger(clock, 1000, failOnExpiry);
    linger.beginBatch(repeat(17, write));
    for (const queued of [[write, read], repeat(128, write), [{ ...write, bytes: 65_536 }], []]) {
      expect(linger.holds(repeat(127, write))).to.equal(true);
      expect(linger.holds(queued)).to.equal(false);
    }
  });

  it('does not hold a write that would miss its deadline', () => {
    const linger = new WriteLinger(clock, 1000, failOnExpiry);
    linger.beginBatch(repeat(17, write));
    expect(linger.holds([write, { ...write, deadline: clock.wallMs() + 2000 }])).to.equal(true);
    expect(linger.holds([write, { ...write, deadline: clock.wallMs() + 1999 }])).to.equal(false);
  });

  it('holds nothing with a linger time of 0', () => {
    const linger = new WriteLinger(clock, 0, failOnExpiry);
    linger.beginBatch(repeat(1000, write));
    expect(linger.holds([write])).to.equal(false);
  });

  it('waits only once for writes that a stalled shard does not answer', () => {
    let expiryCount = 0;
    const linger = new WriteLinger(clock, 20, () => expiryCount++);
    const endStalled = linger.beginBatch(repeat(17, write));
    expect(linger.holds([write])).to.equal(true);
    clock.jump(20);
    expect(expiryCount).to.equal(1);
    expect(linger.holds([write])).to.equal(false);
    // The late reply must not be subtracted from the writes that were sent since.
    linger.beginBatch(repeat(17, write));
    endStalled();
    expect(linger.holds([write])).to.equal(true);
  });

  for (const lingerMs of [-1, 0.5, 1001, Number.NaN])
    it(`rejects a linger time of ${lingerMs}`, () => {
      const options = { endpoints: ['127.0.0.1:1'], lingerMs, batching: lingerMs > 0 };
      expect(() => new QuorateClient(options)).to.throw(
        RangeError,
        /lingerMs must be .* 0 to 1000/,
      );
      expect(() => connect(options)).to.throw(/lingerMs.* 0 to 1000/);
    });
});
