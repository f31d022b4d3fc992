import { expect } from 'chai';
import { SessionTracker } from '../../src/client/session-tracker.js';

describe("the client's session tracker", () => {
  it('D21: gives each write a new sequence number under one random client id', () => {
    const book = new SessionTracker();
    book.recordLogTime(1000);
    const [a, b] = [book.begin(), book.begin()];
    expect([a.sequence, b.sequence]).to.deep.equal([1, 2]);
    expect(Buffer.from(a.clientId)).to.deep.equal(Buffer.from(b.clientId));
    expect(a.clientId.byteLength).to.equal(16);
    expect(Buffer.from(new SessionTracker().begin().clientId)).to.not.deep.equal(
      Buffer.from(a.clientId),
    );
  });

  it('D21: reports the lowest sequence number that is still pending', () => {
    const book = new SessionTracker();
    book.recordLogTime(1000);
    const [a, b, c] = [book.begin(), book.begin(), book.begin()];
    book.end(b);
    expect(book.begin().firstUnacknowledged).to.equal(a.sequence);
    book.end(a);
    expect(book.begin().firstUnacknowledged).to.equal(c.sequence);
  });

  it('D21: makes a write expire about 50 s after the current log time', () => {
    const book = new SessionTracker();
    expect(book.knowsLogTime).to.equal(false);
    book.recordLogTime(5_000_000);
    book.recordLogTime(4_000_000);
    expect(book.knowsLogTime).to.equal(true);
    expect(book.begin().notAfterMs).to.be.within(5_050_000, 5_051_000);
  });

  it("D21: bases a write's expiry on its own shard's log time if that shard lags", () => {
    const book = new SessionTracker();
    book.recordLogTime(5_000_000);
    book.markShardLagging(2, 1_000_000);
    book.recordLogTime(5_000_001);
    const lastMoments = (): number[] => [1, 2].map((shard) => book.begin(shard).notAfterMs ?? 0);
    expect(lastMoments().map((ms) => Math.floor(ms / 10_000))).to.deep.equal([505, 105]);
    book.clearShardLag(2);
    expect(lastMoments().map((ms) => Math.floor(ms / 10_000))).to.deep.equal([505, 505]);
  });
});
