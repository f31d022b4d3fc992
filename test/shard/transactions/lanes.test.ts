import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { bytes } from '../support/command-texts.js';
import { track } from './direct-round.js';
import { smallRounds } from './small-rounds.js';
import { TextJob } from './text-jobs.js';
import { keyOn, World } from './world.js';

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];
const [a2, b2] = [keyOn(1, 'second'), keyOn(2, 'second')];

describe('the two lanes of a coordinator', () => {
  let world: World;
  beforeEach(async () => {
    world = await World.start(smallRounds);
  });
  afterEach(() => world.close());

  const compute = (ms: number): Promise<void> => new Promise((end) => world.clock.after(ms, end));

  /** Submits a job that computes for a while, and then appends to its keys. */
  function submitSlow(keys: readonly string[], ms: number, isHeavy = true): TextJob {
    const { program } = TextJob.appendAll(keys, 's');
    const job = new TextJob(keys, (store) => compute(ms).then(() => program(store)));
    return world.submit(Object.assign(job, { isHeavy }));
  }

  it('T15: restarts a slow job as heavy, and commits the rest of its round meanwhile', async () => {
    const slow = submitSlow([a, b], 1000, false);
    const quick = world.submit(TextJob.appendAll([a2, b2], 'q'));
    await world.pass(200);
    expect([quick.result, slow.executions]).to.deep.equal(['OK', 1]);
    await world.outcome(slow);
    expect(await world.finalValues([a, b, a2, b2])).to.deep.equal(['s', 's', 'q', 'q']);
  });

  it('T15: sets aside only the light jobs that need an occupied slot, however old they are', async () => {
    const reserves = world.link.hold('reserve', 2);
    const blocked = world.submit(TextJob.appendAll([a, b], 'b'));
    await world.pass(10);
    reserves.stop();
    const heavy = submitSlow([c, b], 3000);
    await world.pass(50);
    reserves.release();
    const free = world.submit(TextJob.appendAll([a2, b2], 'f'));
    await world.pass(50);
    expect([free.result, blocked.outcome]).to.deep.equal(['OK', undefined]);
    await world.outcome(blocked);
    expect([heavy.executions, ...(await world.finalValues([b]))]).to.deep.equal([1, 'sb']);
  });

  it('rejects a job that waits for an occupied slot before its deadline, as not applied', async () => {
    submitSlow([c, b], 5000);
    await world.pass(50);
    const job = TextJob.appendAll([a, b], 'b');
    Object.assign(job.call, { deadlineMs: world.clock.monotonicMs() + 2000 });
    world.submit(job);
    await world.pass(1900);
    expect([job.error.code, job.call.mayHaveApplied]).to.deep.equal(['KV_MOVING', false]);
  });

  it('answers a read of an occupied slot without waiting for the heavy round', async () => {
    submitSlow([c, b], 3000);
    await world.pass(50);
    const read = world.submit(TextJob.getAll([a, b]));
    await world.pass(50);
    expect(read.result).to.deep.equal([undefined, undefined]);
  });

  it('rejects queued heavy jobs that cannot finish in time, without starting them', async () => {
    const jobs = [1, 2, 3].map(() => submitSlow([a], 1000));
    for (const { call } of jobs)
      Object.assign(call, { deadlineMs: world.clock.monotonicMs() + 2600 });
    await world.pass(2200);
    expect([jobs[1]?.result, jobs[2]?.executions, jobs[2]?.error.code]).to.deep.equal([
      'OK',
      0,
      'KV_OVERLOADED',
    ]);
  });

  it('fails a wide job that keeps meeting the lock of a dead coordinator', async () => {
    const finishes = world.link.hold('finish', 2);
    world.link.hold('status');
    await world.run(TextJob.setAll([c, b], 'L'));
    finishes.stop();
    const wide = submitSlow([a, a2, c, keyOn(3, 'x'), keyOn(3, 'y'), b], 10);
    expect((await world.outcome(wide)).error.message).to.include('is locked by');
  });

  it('fails only the jobs that need a shard whose log is backlogged', async () => {
    Object.defineProperty(world.leader(2).group, 'isBacklogged', { value: true });
    const [refused, other] = [b, c].map((key) => world.submit(TextJob.setAll([a, key], 'x')));
    await world.pass(1200);
    expect([refused?.error.code, other?.result]).to.deep.equal(['KV_OVERLOADED', 'OK']);
  });

  it('gives a light job its turn between two heavy jobs on its slot', async () => {
    const heavy = [1, 2, 3].map(() => submitSlow([b], 300));
    await world.pass(50);
    world.link.transmit = (call) =>
      void world.clock.after(10, () => {
        call.deliver();
      });
    world.submit(TextJob.appendAll([a, b], 'L'));
    for (const job of heavy) await world.outcome(job);
    expect(await world.finalValues([b])).to.deep.equal(['sLss']);
  });

  it('T15: does not wait for a slow job of one slot, and gets the slot before the next one', async () => {
    let done = 0;
    const runSlow = (): Promise<unknown> =>
      world
        .leader(2)
        .shard.execute(
          { keys: [bytes(b)], execute: () => compute(900).then(() => done++) },
          new Call(),
        );
    const first = runSlow();
    await world.pass(150);
    const second = runSlow();
    const blocked = world.submit(TextJob.appendAll([a, b], 'b'));
    const free = world.submit(TextJob.appendAll([a2, b2], 'f'));
    await world.pass(50);
    expect(free.result).to.equal('OK');
    await world.outcome(blocked);
    expect([blocked.result, done]).to.deep.equal(['OK', 1]);
    await world.resolve(Promise.all([first, second]));
  });

  it('runs one heavy job of a node at a time, and rests after a wide one', async () => {
    const wide = submitSlow([a, b, c, a2, b2], 500);
    const next = submitSlow([keyOn(3, 'next')], 10);
    await world.outcome(wide);
    await world.pass(400);
    expect(next.executions).to.equal(0);
    expect((await world.outcome(next)).result).to.equal('OK');
  });

  it('lets a heavy round end before an exclusion, and meanwhile admits only light ones', async () => {
    const running = submitSlow([a, b], 6000);
    await world.pass(50);
    const exclusion = world.leader(2).shard.reservations.excludeHeavy(() => true);
    const free = track(exclusion.whenFree);
    const next = submitSlow([b2], 10);
    expect([await world.run(TextJob.setAll([a2, b2], 'l')), free.isPending]).to.deep.equal([
      'OK',
      true,
    ]);
    await world.outcome(running);
    await world.pass(2000);
    expect([running.executions, free.isPending, free.error, next.executions]).to.deep.equal([
      1,
      false,
      undefined,
      0,
    ]);
    exclusion.end();
    expect((await world.outcome(next)).result).to.equal('OK');
  });
});
