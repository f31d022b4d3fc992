import { expect } from 'chai';
import { OpenLoop, type OpenLoopConnection } from '../../scripts/bench/load/open-loop.js';

class FakeConnection implements OpenLoopConnection {
  readonly writes: (readonly number[])[] = [];
  readonly pendingCount = 0;
  freeCount: number;
  isClosed = false;

  constructor(freeCount: number) {
    this.freeCount = freeCount;
  }

  send(startTimesMs: readonly number[]): void {
    this.freeCount -= startTimesMs.length;
    this.writes.push(startTimesMs);
  }

  close(): void {
    this.isClosed = true;
  }
}

describe("the benchmark's open loop", () => {
  let failed: number[];

  /** One request is due every 10 ms on average, and has a deadline of 100 ms. */
  function createLoop(connections: readonly FakeConnection[], perWrite: number): OpenLoop {
    failed = [];
    const recorder = {
      recordSuccess: () => expect.fail('only a connection reports a success'),
      recordFailure: (startMs: number) => void failed.push(startMs),
    };
    return new OpenLoop(connections, { perSecond: 100, perWrite, deadlineMs: 100 }, recorder, 0);
  }

  it('gives each burst its own write and due time, also when the generator is late', () => {
    const connections = [new FakeConnection(Infinity), new FakeConnection(Infinity)];
    createLoop(connections, 2).advance(45);
    expect(connections.map(({ writes }) => writes.map(String))).to.deep.equal([
      ['0,0', '40,40'],
      ['20,20'],
    ]);
  });

  it('queues what flow control holds back, and sends it later with its original start time', () => {
    const connection = new FakeConnection(1);
    const loop = createLoop([connection], 1);
    loop.advance(30);
    connection.freeCount = 2;
    loop.advance(35);
    expect(connection.writes).to.deep.equal([[0], [10, 20]]);
    expect(failed).to.deep.equal([]);
  });

  it('fails a request whose deadline passes in the queue, and never sends it', () => {
    const connection = new FakeConnection(0);
    const loop = createLoop([connection], 1);
    loop.advance(20);
    connection.freeCount = 1;
    loop.advance(110);
    expect(failed).to.deep.equal([0, 10]);
    expect(connection.writes).to.deep.equal([[20]]);
  });
});
