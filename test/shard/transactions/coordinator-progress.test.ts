import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import { KeyKind } from '../../../storage/index.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { KvError } from '../../../src/runtime/errors.js';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import type { ReserveRequest } from '../../../src/shard/transactions/calls.js';
import { slotOf } from '../../../src/slots/slot.js';
import { SimRandom } from '../../sim/random.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { bytes, put, write } from '../support/command-texts.js';
import { DirectRound } from './direct-round.js';
import { textExecutor, TextJob } from './text-jobs.js';
import { entryBytesMax, keyOn, World } from './world.js';

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];
const [a2, b2] = [keyOn(1, 'second'), keyOn(2, 'second')];

function expectError({ error, call }: TextJob, code: string, text: string): void {
  expect([error.code, error.outcome, call.mayHaveApplied]).to.deep.equal([
    code,
    'notApplied',
    false,
  ]);
  expect(error.message).to.include(text);
}

describe('the progress of transactions', () => {
  let world: World;
  beforeEach(async () => {
    world = await World.start();
  });
  afterEach(() => world.close());

  /** Leaves `b` locked by a committed round of shard 3, and returns the function that unlocks it. */
  async function lockB(): Promise<() => void> {
    const traps = [world.link.hold('finish', 2), world.link.hold('status')];
    await world.run(TextJob.setAll([c, b], 'L'));
    traps[0]?.stop();
    return () => {
      for (const trap of traps) trap.release();
    };
  }

  it("keeps a job's priority independent of a step of the coordinator's clock", async () => {
    const reserves = world.link.hold('reserve', 2);
    const arrivedAtMs = world.clock.wallMs();
    world.clock.wallOffsetMs += 25_000;
    const job = world.submit(TextJob.appendAll([a, b], 'x'));
    await world.until('the round reserves its slots', () => reserves.calls.length > 0);
    expect((reserves.first.request as ReserveRequest).claim?.arrivedAtMs).to.equal(arrivedAtMs);
    reserves.release();
    await world.outcome(job);
  });

  it('lets the older of two crossing rounds win, and repeats the other with its priority', async () => {
    const before = { ...transactionCounts };
    const reserves = world.link.hold('reserve');
    const older = TextJob.appendAll([a, b], 'o');
    world.submit(older);
    world.clock.stall(5);
    // This round gets its own slot first, and asks for the other one only when it has lost that.
    const younger = world.submit(
      new TextJob([b], async (store) => {
        if (younger.executions === 1) await world.resolve(world.outcome(older));
        await store.set(b2, 'y');
        await store.set(a, `${await store.get(a)}y`);
      }),
    );
    const arrivedAtMs = world.clock.wallMs();
    await world.settle();
    reserves.calls.at(-1)?.deliver();
    await world.settle();
    const later = world.link.hold('reserve', 1);
    world.clock.stall(5);
    reserves.release();
    await world.until('the younger round is repeated', () => later.calls.length > 0);
    expect((later.first.request as ReserveRequest).claim?.arrivedAtMs).to.equal(arrivedAtMs);
    later.release();
    await world.outcome(younger);
    expect(await world.finalValues([a, b, b2])).to.deep.equal(['oy', 'o', 'y']);
    const { jobs, attempts, wounds } = transactionCounts;
    const counted = [jobs - before.jobs, attempts - before.attempts, wounds - before.wounds];
    expect(counted).to.deep.equal([2, 3, 1]);
  });

  it('restarts without the jobs whose slot stays locked, and lets them rejoin', async () => {
    const unlock = await lockB();
    const blocked = world.submit(TextJob.appendAll([a, b], 'x'));
    const undeclared = world.submit(new TextJob([a2], (store) => store.get(b)));
    const free = world.submit(TextJob.appendAll([a, b2], 'y'));
    await world.pass(250);
    expect([blocked.outcome, undeclared.outcome, free.result]).to.deep.equal([
      undefined,
      undefined,
      'OK',
    ]);
    unlock();
    expect((await world.outcome(undeclared)).result).to.equal('Lx');
    expect(await world.finalValues([a, b])).to.deep.equal(['yx', 'Lx']);
  });

  it('D810: keeps later jobs from a slot that a job was refused, while it waits for another', async () => {
    const unlock = await lockB();
    const earlier = world.submit(TextJob.appendAll([a, b, c], 'e'));
    await world.pass(250);
    const holder = await new DirectRound(world.leader(3).shard, 2).lock(c, 'H');
    const status = world.link.hold('status', 2);
    unlock();
    await world.pass(250);
    const later = world.submit(TextJob.appendAll([a2, b], 'l'));
    await world.pass(50);
    await holder.finish();
    status.release();
    await world.until('both are answered', () => [earlier, later].every(({ outcome }) => outcome));
    expect(await world.finalValues([b, c])).to.deep.equal(['Lel', 'He']);
  });

  it('fails a job whose slot stays locked with KV_MOVING, naming the coordinator', async () => {
    await lockB();
    const job = await world.outcome(world.submit(TextJob.setAll([a, b], '1')));
    expectError(job, 'KV_MOVING', 'that shard 3 coordinates');
  });

  it('gives up on a locked slot before the deadline of the job', async () => {
    await lockB();
    const job = TextJob.setAll([a, b], '1');
    const deadlineMs = world.clock.monotonicMs() + 600;
    Object.assign(job.call, { deadlineMs });
    expectError(await world.outcome(world.submit(job)), 'KV_MOVING', 'is in use');
    expect(world.clock.monotonicMs()).to.be.below(deadlineMs - 50);
  });

  it('serves other jobs at full speed while a shard is silent', async () => {
    world.link.hold('any', 3);
    const blocked = world.submit(TextJob.setAll([a, c], '1'));
    const free = world.submit(TextJob.setAll([a, b], '2'));
    await world.pass(410);
    expect([blocked.outcome, free.result]).to.deep.equal([undefined, 'OK']);
    world.submit(TextJob.setAll([a, keyOn(3, 'second')], '3'));
    world.submit(new TextJob([a], (store) => store.get(c)));
    const next = world.submit(TextJob.setAll([a, b], '4'));
    await world.settle();
    expect(next.result).to.equal('OK');
    expectError(await world.outcome(blocked), 'KV_UNAVAILABLE', 'shard 3');
    await world.pass(1000);
    const calls = world.link.history.length;
    await world.pass(300);
    expect(world.link.history, 'no probe without a job').to.have.length(calls);
  });

  it('completes a job whose shard is merely slow', async () => {
    world.link.transmit = (call) => {
      const isSlow =
        call.name === 'reserve' && (call.request as ReserveRequest).claim !== undefined;
      world.clock.after(isSlow && call.shard === 2 ? 600 : 0, () => {
        call.deliver();
      });
    };
    expect(await world.run(TextJob.setAll([a, b], '1'))).to.equal('OK');
  });

  it('renews the reservations of a job that runs for seconds', async () => {
    const job = new TextJob([a, b], async (store) => {
      await new Promise<void>((resolve) => world.clock.after(1500, resolve));
      await store.set(b, '1');
    });
    job.isHeavy = true;
    await world.run(job);
    expect(job.executions).to.equal(1);
  });

  it('ends a round after 20 ms of execution, and leaves the other jobs to the next', async () => {
    const { rounds } = transactionCounts;
    const slow = new TextJob([a, b], async () => {
      world.clock.stall(20);
    });
    world.submit(slow);
    expect(await world.run(TextJob.setAll([a, b], '1'))).to.equal('OK');
    expect([slow.executions, transactionCounts.rounds - rounds]).to.deep.equal([1, 2]);
  });

  describe('with many slots', () => {
    const keys = [a, ...Array.from({ length: 100 }, (_, n) => keyOn(2, `wide${n}:`))];

    it('gives a round more time, so that it need not read its keys again', async () => {
      const { rounds } = transactionCounts;
      const slow = new TextJob(keys, async () => {
        world.clock.stall(20);
      });
      world.submit(slow);
      expect(await world.run(TextJob.setAll([a, b], '1'))).to.equal('OK');
      expect(transactionCounts.rounds - rounds).to.equal(1);
    });

    itWithAllCases('starts the next round once the clients are back, or after 10 ms', async () => {
      const submitAndSettle = async (count: number): Promise<readonly boolean[]> => {
        const jobs = Array.from({ length: count }, () => world.submit(TextJob.setAll(keys, '1')));
        await world.settle();
        return jobs.map(({ outcome }) => outcome !== undefined);
      };
      expect(await submitAndSettle(2)).to.deep.equal([true, true]);
      const { jobs, rounds } = transactionCounts;
      expect(await submitAndSettle(1)).to.deep.equal([false]);
      expect(await submitAndSettle(1)).to.deep.equal([true]);
      expect(transactionCounts).to.include({ jobs: jobs + 2, rounds: rounds + 1 });
      expect(await submitAndSettle(1)).to.deep.equal([false]);
      await world.pass(10);
      expect(transactionCounts).to.include({ jobs: jobs + 3, rounds: rounds + 2 });
      expect(await submitAndSettle(1), 'a single client never waits').to.deep.equal([true]);
    });
  });

  it('sends the queries of one tick in one call', async () => {
    world.write(2, write(put(b, 'value')));
    await world.settle();
    const job = new TextJob([a, b], async ({ reader }) => {
      const answers = [b, `{${b}}absent`].map(async (key) => {
        const query = { kind: 'record', recordKind: KeyKind.value, key: bytes(key) } as const;
        return (await reader.find(bytes(b))?.slot.query(query))?.record !== undefined;
      });
      return Promise.all(answers);
    });
    expect(await world.run(job)).to.deep.equal([true, false]);
    expect(world.link.history.filter((call) => call === 'read 2')).to.have.length(1);
  });

  for (const [place, big] of Object.entries({ commit: a2, prepare: b2 }))
    it(`splits a round whose ${place} is too large, and fails only a job that is too large alone`, async () => {
      const sizes = [0.6, 0.6, 1.1, 0.6].map((share) => Math.floor(share * entryBytesMax));
      const jobs = sizes.map((size, n) =>
        world.submit(new TextJob([a], (store) => store.set(`{${big}}${n}`, 'v'.repeat(size)))),
      );
      await world.until('all are answered', () => jobs.every(({ outcome }) => outcome));
      for (const job of jobs.slice(2, 3)) expectError(job, 'KV_TOO_LARGE', 'limit');
      const values = await world.finalValues(sizes.map((_, n) => `{${big}}${n}`));
      expect(values.map((value) => value?.length)).to.deep.equal([
        sizes[0],
        sizes[1],
        undefined,
        sizes[3],
      ]);
    });

  it('gives an error of the executor only to the job that causes it', async () => {
    const error = new KvError('no', { code: 'KV_INVALID', outcome: 'notApplied' });
    world.submit(TextJob.appendAll([a, b], 'x'));
    const failing = world.submit(new TextJob([a], () => Promise.reject(error)));
    await world.run(TextJob.appendAll([a, b], 'y'));
    expect(failing.error).to.equal(error);
    expect(await world.finalValues([a, b])).to.deep.equal(['xy', 'xy']);
  });

  itWithAllCases('limits the keys of a job, and its reads', async () => {
    const tooMany = TextJob.getAll(new Array<string>(65_537).fill(a));
    expectError(world.submit(tooMany), 'KV_TOO_LARGE', '65536 keys');
    const value = 'v'.repeat(900 * KiB);
    world.write(2, write(put(b, value)));
    await world.settle();
    const reading = new TextJob([a, b], async ({ reader }) => {
      const query = { kind: 'record', recordKind: KeyKind.value, key: bytes(b) } as const;
      for (;;) await reader.find(bytes(b))?.slot.query(query);
    });
    expectError(await world.outcome(world.submit(reading)), 'KV_TOO_LARGE', '134217728 bytes');
  });

  itWithAllCases('limits the waiting jobs', () => {
    const jobs = Array.from({ length: 10_001 }, () => world.submit(TextJob.getAll([a, b])));
    for (const job of jobs.slice(-1)) expectError(job, 'KV_OVERLOADED', '10000 waiting');
    expect(jobs.filter(({ outcome }) => outcome !== undefined)).to.have.length(1);
    for (const { call } of jobs) call.end();
  });

  it('limits the decision records, and takes jobs again once a participant has finished', async () => {
    const unlock = await lockB();
    const { machine } = world.leader(3);
    const [record] = machine.decisions.values();
    const decisions = machine.decisions as Map<string, typeof record>;
    const planted = Array.from({ length: 9999 }, (_, n) => `planted ${n}`);
    for (const name of planted) decisions.set(name, record);
    expectError(world.submit(TextJob.setAll([c, a], '1')), 'KV_OVERLOADED', '10000 unfinished');
    unlock();
    await world.until('the record is forgotten', () => decisions.size === planted.length);
    expect(await world.run(TextJob.appendAll([c, a], 'x'))).to.equal('OK');
    for (const name of planted) decisions.delete(name);
    expect(await world.finalValues([c, a])).to.deep.equal(['Lx', 'x']);
  });

  it('refuses a job on a follower', () => {
    const onFollower = TextJob.setAll([a, b], '1');
    world.replica(1, 2).shard.transactions.submit(onFollower, textExecutor);
    expectError(onFollower, 'KV_UNAVAILABLE', 'leader');
  });

  it('sends a job back whose first key is on another shard', async () => {
    world.owners.set(slotOf(bytes(b)), groupId(1));
    const job = await world.outcome(world.submit(TextJob.setAll([b, a], '1')));
    expectError(job, 'KV_WRONG_SHARD', 'does not own');
  });

  it('waits for the new owner of another key, and passes on no hint about it', async () => {
    world.owners.set(slotOf(bytes(b)), groupId(3));
    const failed = await world.outcome(world.submit(TextJob.setAll([a, b], '1')));
    expectError(failed, 'KV_MOVING', 'moving');
    expect(failed.error.fields).not.to.have.property('shardId');
    const job = world.submit(TextJob.setAll([a, b], '2'));
    await world.pass(100);
    world.owners.clear();
    expect((await world.outcome(job)).result).to.equal('OK');
  });

  for (let seed = 1; seed <= cases(10); seed++)
    it(`applies each job everywhere or nowhere under lost, late and repeated calls (seed ${seed})`, async () => {
      const random = new SimRandom(seed);
      const keys = [a, a2, b, b2, c];
      const later = (run: () => unknown): unknown => world.clock.after(random.integer(0, 300), run);
      world.link.transmit = (call) => {
        if (random.chance(0.05)) later(() => call.execute());
        if (random.chance(0.03)) call.drop();
        else if (random.chance(0.05)) later(() => call.deliver());
        else call.deliver();
      };
      const jobs = new Map<TextJob, readonly string[]>();
      for (let n = 0; n < 60; n++) {
        const own = [...new Set([1, 2, 3].map(() => random.pick(keys) ?? a))];
        jobs.set(world.submit(TextJob.appendAll(own, `<${n}>`)), own);
        if (random.chance(0.1)) await world.elect(random.integer(1, 3), random.integer(1, 3));
        else if (random.chance(0.5)) await world.pass(10);
      }
      await world.until('all are answered', () => [...jobs.keys()].every(({ outcome }) => outcome));
      await world.pass(300);
      const values = await world.finalValues(keys);
      let applied = 0;
      for (const [n, [job, own]] of [...jobs].entries()) {
        const counts = own.map(
          (key) => (values[keys.indexOf(key)] ?? '').split(`<${n}>`).length - 1,
        );
        const outcome =
          job.outcome !== undefined && 'result' in job.outcome ? 'applied' : job.error.outcome;
        const expected = { applied: 1, notApplied: 0, unknown: Math.min(1, counts[0] ?? 0) }[
          outcome
        ];
        expect(counts, `job ${n}, ${outcome}`).to.deep.equal(own.map(() => expected));
        applied += expected;
      }
      expect(applied).to.be.above(0);
    });
});
