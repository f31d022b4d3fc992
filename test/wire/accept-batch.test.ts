import { PassThrough } from 'node:stream';
import { expect } from 'chai';
import { AcceptBatch, acceptBatchMsMax } from '../../src/wire/accept-batch.js';

describe('a batch of accepted connections', () => {
  let nowMs: number;
  let callbacks: (() => void)[];
  let batch: AcceptBatch;

  beforeEach(() => {
    [nowMs, callbacks] = [0, []];
    batch = new AcceptBatch({
      monotonicMs: () => nowMs,
      atEndOfTick: (run) => callbacks.push(run),
    });
  });

  function endTick(): void {
    for (const run of callbacks.splice(0)) run();
  }

  /** Accepts a connection in a tick of its own, as Node.js does. */
  function accept(): PassThrough {
    const socket = new PassThrough();
    batch.add(socket);
    endTick();
    return socket;
  }

  it('stays paused until a tick passes without a new connection', () => {
    const sockets = [accept(), accept(), accept()];
    expect(sockets.map((socket) => socket.isPaused())).to.eql([true, true, true]);
    endTick();
    expect(sockets.map((socket) => socket.isPaused())).to.eql([false, false, false]);
    expect(callbacks).to.eql([]);
  });

  it('is served at its deadline while connections keep arriving, and the next batch starts anew', () => {
    const first = accept();
    nowMs = acceptBatchMsMax;
    const second = accept();
    const third = accept();
    expect([first, second, third].map((socket) => socket.isPaused())).to.eql([false, false, true]);
    endTick();
    expect(third.isPaused()).to.equal(false);
  });
});
