import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { DelayLine, heldBytesMax, type Wire } from '../../src/testing/network/delay-line.js';
import { shapeLinks } from '../../src/testing/network/distances.js';
import { ManualClock } from '../support/manual-clock.js';

describe('the delay line of a simulated link', () => {
  let clock: ManualClock;
  let arrivals: { ms: number; chunk: Buffer }[];
  beforeEach(() => {
    [clock, arrivals] = [new ManualClock(), []];
  });

  function createWire(shape: Partial<Wire> = {}): Wire {
    return { delayMs: 75, jitterMs: 0, kilobitsPerSecond: Infinity, freeAtMs: 0, ...shape };
  }

  function send(wire: Wire, chunks: readonly Buffer[], random = (): number => 0): DelayLine {
    const line = new DelayLine(clock, random);
    line.setWire(wire);
    line.on('data', (chunk: Buffer) => arrivals.push({ ms: clock.monotonicMs(), chunk }));
    for (const chunk of chunks) line.write(chunk);
    return line;
  }

  async function pass(ms: number): Promise<void> {
    await clock.settle();
    for (let n = 0; n < ms; n++) {
      clock.jump(1);
      await clock.settle();
    }
  }

  const repeat = (count: number, bytes: number): Buffer[] =>
    Array<Buffer>(count).fill(Buffer.alloc(bytes));
  const listTimes = (): number[] => arrivals.map(({ ms }) => ms);

  it('delays all bytes and the end of the stream alike, without limiting their rate', async () => {
    const line = send(createWire(), repeat(32, MiB)).end();
    await pass(74);
    expect(line.readableEnded).to.equal(false);
    await pass(1);
    expect([listTimes(), line.readableEnded]).to.eql([Array(32).fill(75), true]);
  });

  it('keeps the order of chunks despite jitter', async () => {
    const draws = [0.5, 0, 1];
    send(
      createWire({ jitterMs: 20 }),
      [1, 2, 3].map((n) => Buffer.of(n)),
      () => draws.shift() ?? 0,
    );
    await pass(100);
    expect(arrivals.map(({ chunk }) => chunk[0])).to.eql([1, 2, 3]);
    expect(listTimes()).to.eql([85, 85, 95]);
  });

  it('shares the bandwidth of a link among its connections', async () => {
    const wire = createWire({ kilobitsPerSecond: 800 });
    send(wire, repeat(10, 1000));
    send(wire, repeat(10, 1000));
    await pass(300);
    expect(listTimes()).to.eql(Array.from({ length: 20 }, (_, n) => 85 + 10 * n));
  });

  it('stops the sender while it is full, and loses nothing if the receiver pauses', async () => {
    const line = send(createWire(), repeat(100, MiB)).pause();
    await pass(200);
    expect(line.writableLength).to.be.at.least(99 * MiB - heldBytesMax);
    line.resume();
    await pass(100);
    expect(arrivals).to.have.length(100);
  });

  it('delivers the bytes in transit when the delay is removed', async () => {
    send(createWire({ kilobitsPerSecond: 1 }), repeat(3, MiB)).setWire(undefined);
    await pass(0);
    expect([listTimes(), clock.timersSet]).to.eql([[0, 0, 0], 0]);
  });

  it("adds a slow sender's delay to half of the round trip", () => {
    const slow = { senders: [1], delayMs: 5, jitterMs: 0 };
    const shapes = shapeLinks([1, 2, 3], [{ between: [2, 1], roundTripMs: 40 }], slow);
    expect(shapes.map(({ from, to, delayMs }) => `${from}>${to} ${delayMs}`)).to.eql([
      '1>2 25',
      '1>3 5',
      '2>1 20',
    ]);
  });
});
