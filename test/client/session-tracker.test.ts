import { expect } from 'chai';
import { SessionTracker } from '../../src/client/session-tracker.js';

describe("the client's request ids, by which servers deduplicate retried writes", () => {
  it('D21: consist of one random client id and a new sequence number for each write', () => {
    const book = new SessionTracker();
    book.recordLogTime(1000);
    const [a, b] = [book.beginWrite(), book.beginWrite()];
    expect([a.sequence, b.sequence]).to.deep.equal([1, 2]);
    expect(Buffer.from(a.clientId)).to.deep.equal(Buffer.from(b.clientId));
    expect(a.clientId.byteLength).to.equal(16);
    expect(Buffer.from(new SessionTracker().beginWrite().clientId)).to.not.deep.equal(
      Buffer.from(a.clientId),
    );
  });

  it('D21: carry the lowest sequence number that is still unanswered', () => {
    const book = new SessionTracker();
    book.recordLogTime(1000);
    const [a, b, c] = [book.beginWrite(), book.beginWrite(), book.beginWrite()];
    book.endWrite(b);
    expect(book.beginWrite().firstUnacknowledged).to.equal(a.sequence);
    book.endWrite(a);
    expect(book.beginWrite().firstUnacknowledged).to.equal(c.sequence);
  });

  it("D21: expire about 50 s after the current log time (the shard's replicated clock)", () => {
    const book = new SessionTracker();
    expect(book.knowsLogTime).to.equal(false);
    book.recordLogTime(5_000_000);
    book.recordLogTime(4_000_000);
    expect(book.knowsLogTime).to.equal(true);
    expect(book.beginWrite().notAfterMs).to.be.within(5_050_000, 5_051_000);
  });

  it("D21: expire by the replicated clock of the write's own shard if that clock lags behind other shards", () => {
    const book = new SessionTracker();
    book.recordLogTime(5_000_000);
    book.markShardLagging(2, 1_000_000);
    book.recordLogTime(5_000_001);
    const lastMoments = (): number[] =>
      [1, 2].map((shard) => book.beginWrite(shard).notAfterMs ?? 0);
    expect(lastMoments().map((ms) => Math.floor(ms / 10_000))).to.deep.equal([505, 105]);
    book.clearShardLag(2);
    expect(lastMoments().map((ms) => Math.floor(ms / 10_000))).to.deep.equal([505, 505]);
  });

  it('need a new log time once the monotonic clock has missed a suspend', () => {
    let missedMs = 0;
    const book = new SessionTracker(undefined, {
      monotonicMs: () => 0,
      wallMs: () => missedMs,
    });
    book.recordLogTime(1000);
    missedMs = 60_000;
    expect(book.knowsLogTime).to.equal(false);
    book.recordLogTime(61_000);
    expect(book.knowsLogTime).to.equal(true);
  });
});
