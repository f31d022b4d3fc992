import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import {
  reclaimIntervalMs,
  ReplyMemory,
  ReplyMemoryError,
  ReplyReservation,
  unreservedBytesMax,
  unusedGrantMsMax,
} from '../../../src/router/memory/reply-memory.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { ManualClock } from '../../support/manual-clock.js';

const replyBytesMax = 40 * MiB;

describe('the memory for large replies', () => {
  let clock: ManualClock;
  let memory: ReplyMemory;
  let resumed: string[];

  beforeEach(() => {
    clock = new ManualClock();
    memory = new ReplyMemory(64 * MiB, clock);
    resumed = [];
  });

  function reserve(mib: number): ReplyReservation {
    const reservation = new ReplyReservation(memory, replyBytesMax);
    reservation.require(mib * MiB);
    return reservation;
  }

  /** Starts a job that finds no memory, and queues it. */
  function queue(
    name: string,
    mib: number,
    signal?: AbortSignal,
    call?: Lifetime,
  ): ReplyReservation {
    const reservation = new ReplyReservation(memory, replyBytesMax, signal);
    reservation.call = call;
    expect(() => reservation.require(mib * MiB)).to.throw(ReplyMemoryError);
    reservation.wait(() => resumed.push(name));
    return reservation;
  }

  async function pass(ms: number): Promise<void> {
    clock.jump(ms);
    await clock.settle();
  }

  it('D480: is granted in order of arrival, and small replies need none', async () => {
    const running = reserve(30);
    queue('large', 30);
    queue('medium', 2);
    expect(reserve(unreservedBytesMax / MiB).bytes).to.equal(0);
    await clock.settle();
    expect(resumed).to.deep.equal([]);
    running.release();
    await clock.settle();
    expect(resumed).to.deep.equal(['large', 'medium']);
    expect(memory.bytes).to.equal(48 * MiB);
  });

  it('holds one reply of any size, however small it is', () => {
    memory = new ReplyMemory(MiB, clock);
    reserve(40).require(100 * MiB);
    expect(memory.bytes).to.equal(replyBytesMax);
  });

  it('D480: is not granted while unsent replies fill it', async () => {
    memory.countUnsent(32 * MiB);
    queue('job', 32);
    await clock.settle();
    expect([resumed, memory.isWaitingForReaders]).to.deep.equal([[], true]);
    memory.countUnsent(-32 * MiB);
    await clock.settle();
    expect(resumed).to.deep.equal(['job']);
  });

  it('gives a job that has outgrown its grant the largest size, ahead of the queue', async () => {
    const first = reserve(30);
    const blocker = reserve(6);
    const growing = queue('growing', 2);
    queue('later', 30);
    blocker.release();
    await clock.settle();
    expect(() => growing.require(9 * MiB)).to.throw(ReplyMemoryError);
    growing.wait(() => resumed.push('grown'));
    first.release();
    await clock.settle();
    expect([resumed, growing.bytes]).to.deep.equal([['growing', 'grown'], replyBytesMax]);
  });

  it('is reclaimed from ended requests, whose jobs never run again', async () => {
    const call = new Lifetime();
    reserve(30).call = call;
    queue('ended', 30, undefined, call);
    call.end();
    expect(memory.hasWaiters).to.equal(false);
    queue('next', 30);
    await pass(reclaimIntervalMs);
    expect(resumed).to.deep.equal(['next']);
  });

  it('is reclaimed from a job that does not use its grant, but not from one that does', async () => {
    const running = reserve(30);
    queue('locked', 30);
    const busy = queue('busy', 30);
    queue('last', 30);
    running.release();
    await clock.settle();
    await pass(unusedGrantMsMax);
    busy.require(30 * MiB);
    await pass(10 * unusedGrantMsMax);
    expect(resumed).to.deep.equal(['locked', 'busy']);
  });

  it('resumes a cancelled blocking command without a grant', async () => {
    reserve(30);
    const client = new AbortController();
    const blocked = queue('blocked', 30, client.signal);
    client.abort();
    await pass(reclaimIntervalMs);
    expect([resumed, blocked.bytes, memory.hasWaiters]).to.deep.equal([['blocked'], 0, false]);
  });
});
