import { expect } from 'chai';
import { jobBudget } from '../../../src/config/job-budget.js';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { readMachineRecords } from '../../../src/shard/apply/codecs/machine-records.js';
import type { Stage } from '../../../src/shard/apply/transactions/stage.js';
import { ReadOnlyRunner } from '../../../src/shard/transactions/coordinator/read-only-runner.js';
import { KeyKind, stateMachineKey } from '../../../storage/index.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, write } from '../support/command-texts.js';
import { besideKey, listLargeKeys, smallRounds } from './small-rounds.js';
import { textExecutor, TextJob } from './text-jobs.js';
import { keyOn, World } from './world.js';

const keys = listLargeKeys();
const [a, b] = [keyOn(1), keyOn(2)];

describe('staged rounds', () => {
  let world: World;
  beforeEach(async () => {
    world = await World.start(smallRounds);
  });
  afterEach(() => world.close());

  /** Returns the distinct values of the keys, once no lock and no piece is left. */
  async function readAll(names = keys): Promise<readonly (string | undefined)[]> {
    const values = await world.finalValues(names);
    for (const { machine } of world.replicas)
      for (const kind of ['locked/', 'staged/', 'piece/'])
        await readMachineRecords(
          machine.engine,
          stateMachineKey(machine.prefix, kind),
          () => Promise.resolve(),
          (name) => expect.fail(`${kind}${name} remains`),
        );
    return [...new Set(values)];
  }

  /** Starts a job, and holds it once all its slots are locked. Returns the function that resumes it. */
  async function holdAfterLocks(job: TextJob): Promise<() => void> {
    const stages = world.link.hold('stage');
    world.submit(job);
    await world.until('the locks are sent', () => stages.calls.length > 0);
    await world.resolve(Promise.all(stages.calls.map((call) => call.execute())));
    return () => {
      stages.release();
    };
  }

  /** Stores keys of which one expires every 20 ms, and makes every call take that long. */
  async function storeExpiring(): Promise<string[]> {
    const names = Array.from({ length: 100 }, (_, n) => besideKey(b, n));
    const stored = world.write(
      2,
      ...names.map((key, n) => write(put(key, 'v', { ttlMs: 20 * (n + 1) }))),
    );
    await world.until('the keys are stored', () => stored.answers.length > 0);
    world.link.transmit = (call) =>
      void world.clock.after(20, () => {
        call.deliver();
      });
    return names;
  }

  it('T13: commits a job of one slot in pieces, with its own shard as the participant', async () => {
    const names = [1, 2, 3, 4, 5, 6, 7].map((n) => besideKey(a, n));
    const participants: unknown[] = [];
    world.leader(1).machine.onRoundEvent((event) => {
      if (event.kind === 'committed') participants.push(event.decided?.participants);
    });
    expect(await world.run(TextJob.appendAll(names, 'x'))).to.equal('OK');
    expect(world.link.history.filter((call) => call === 'stage 1')).to.have.length(1 + 3);
    expect(participants).to.deep.equal([[1]]);
    expect(await readAll(names)).to.deep.equal(['x']);
  });

  for (const shard of [1, 2])
    for (let entries = 1; entries <= 7; entries++)
      it(`T14: is all or nothing if the leader of shard ${shard} changes after ${entries} of the round's entries`, async () => {
        const { machine } = world.leader(shard);
        let seen = 0;
        let resume: (() => void) | undefined;
        machine.onRoundEvent(() => {
          if (++seen === entries) resume = machine.pause();
        });
        const job = world.submit(TextJob.appendAll(keys, 'x'));
        await world.until('the leader has stopped', () => resume !== undefined);
        await world.elect(shard, 3);
        resume?.();
        await world.outcome(job);
        const values = await readAll();
        expect(values).to.have.length(1);
        if (shard === 2 || 'result' in (job.outcome ?? {}))
          expect([job.result, ...values]).to.deep.equal(['OK', 'x']);
        else if (job.error.outcome === 'notApplied') expect(values).to.deep.equal([undefined]);
      });

  it('T12: counts each step once if every call arrives twice', async () => {
    world.link.transmit = (call) => {
      call.deliver();
      void call.execute();
    };
    const job = await world.outcome(world.submit(TextJob.appendAll(keys, 'x')));
    expect([job.executions, ...(await readAll())]).to.deep.equal([1, 'x']);
  });

  it('T5: keeps the locks of a heavy round that is still running, and lets requests wait for it', async () => {
    const job = TextJob.setAll(keys, 'x');
    const resume = await holdAfterLocks(job);
    const [read, written] = [world.read(besideKey(b, 1)), world.write(2, write(put(b, 'w')))];
    const light = world.submit(TextJob.appendAll([keyOn(3, 'light'), besideKey(b, 1)], 'y'));
    await world.pass(6000);
    expect([read.answers, written.answers, light.outcome]).to.deep.equal([[], [], undefined]);
    resume();
    await world.outcome(light);
    expect([job.executions, read.result.values.length]).to.deep.equal([1, 1]);
    expect(await readAll([b, besideKey(b, 1)])).to.deep.equal(['w', 'xy']);
  });

  it('stops waiting for a heavy round whose coordinator is silent', async () => {
    world.link.hold('status');
    await holdAfterLocks(TextJob.setAll(keys, 'x'));
    const calls = [world.read(besideKey(b, 1)), world.write(2, write(put(b, 'w')))];
    await world.until('both are answered', () => calls.every(({ answers }) => answers.length > 0));
    expect(world.leader(2).machine.locks.size).to.equal(1);
  });

  it('T8: lets a read-only job pass the locks unless it names a key of a footprint', async () => {
    await holdAfterLocks(TextJob.setAll(keys, 'x'));
    const runner = new ReadOnlyRunner(world);
    const [beside, within] = [TextJob.getAll([a, b]), TextJob.getAll([a, besideKey(b, 1)])];
    for (const job of [beside, within]) runner.submit(job, textExecutor);
    expect((await world.outcome(beside)).result).to.deep.equal([undefined, undefined]);
    await world.outcome(within);
    expect(() => within.result).to.throw('needs a round');
  });

  it('T8: invalidates a scan of a slot that is locked before the check, whatever the footprint', async () => {
    const checks = world.link.hold('check');
    const range = {
      kind: KeyKind.value,
      start: bytes(''),
      end: undefined,
      reverse: false,
      lengthMax: 9,
    };
    const scan = new TextJob([b], async (store) => {
      await store.get(b);
      return store.reader.find(bytes(b))?.slot.query({ kind: 'page', range });
    });
    new ReadOnlyRunner(world).submit(scan, textExecutor);
    await world.until('the scan has run', () => checks.calls.length > 0);
    await holdAfterLocks(TextJob.setAll(keys, 'x'));
    checks.release();
    await world.outcome(scan);
    expect(() => scan.result).to.throw('needs a round');
  });

  it('T2: keeps a key that the job has only read in the footprint', async () => {
    await world.run(TextJob.setAll([b], 'old'));
    await holdAfterLocks(
      new TextJob(keys, async (store) => {
        for (const key of keys) await store.set(key, (await store.get(b)) ?? '');
      }),
    );
    const read = world.read(b);
    await world.pass(100);
    expect(read.answers).to.deep.equal([]);
  });

  itWithAllCases(
    'T11: commits a write of keys that keep expiring in one round, on the state at its lock',
    async () => {
      const names = await storeExpiring();
      const { conflicts } = transactionCounts;
      const job = await world.outcome(world.submit(TextJob.appendAll([a, ...names], 'x')));
      expect([job.executions, transactionCounts.conflicts]).to.deep.equal([2, conflicts]);
      expect(await readAll(names)).to.deep.equal(['x', 'vx']);
    },
  );

  it('T11: answers a read of keys that keep expiring, under locks, after two conflicts', async () => {
    const names = await storeExpiring();
    const { conflicts } = transactionCounts;
    const values = (await world.run(TextJob.getAll([a, ...names]))) as readonly unknown[];
    expect([values.at(-1), transactionCounts.conflicts]).to.deep.equal(['v', conflicts + 2]);
    await readAll([]);
  });

  it('T16: aborts instead of reserving another slot while it holds locks', async () => {
    const names = await storeExpiring();
    const job = new TextJob([a, ...names], async (store) => {
      for (const key of names) await store.set(key, 'x');
      if (job.executions === 2) await store.get(keyOn(3));
    });
    await world.run(job);
    expect(world.link.history).not.to.include('reserve 3');
    expect(await readAll(names)).to.deep.equal(['x']);
  });

  it('T11: aborts if the second execution writes a key outside the footprint', async () => {
    const names = await storeExpiring();
    const job = new TextJob([b, ...names], async (store) => {
      for (const key of job.executions === 2 ? [b] : names) await store.set(key, 'x');
    });
    await world.run(job);
    expect(await readAll([b, ...names])).to.deep.equal([undefined, 'x']);
  });

  itWithAllCases(
    'applies nothing if the caller leaves, or the time of the budget ends, before the decision',
    async () => {
      world.link.transmit = (call) => {
        if (call.name !== 'stage' || (call.request as Stage).number < 2) call.deliver();
      };
      const left = world.submit(TextJob.setAll(keys, 'x'));
      await world.pass(100);
      left.call.end();
      expect((await world.outcome(left)).error.code).to.equal('KV_CANCELLED');
      const slow = world.submit(TextJob.setAll(keys, 'x'));
      await world.pass(jobBudget.milliseconds);
      expect((await world.outcome(slow)).error.message).to.include('30000 milliseconds');
      expect(await readAll()).to.deep.equal([undefined]);
    },
  );

  it('reads large values of one shard in several calls', async () => {
    const names = [1, 2, 3, 4].map((n) => besideKey(b, n));
    const values = names.map((name) => name.padEnd(600_000));
    for (const name of names) await world.run(TextJob.setAll([name], name.padEnd(600_000)));
    world.link.history.length = 0;
    expect(await world.run(TextJob.getAll(names))).to.deep.equal(values);
    expect(world.link.history.filter((call) => call === 'reserve 2')).to.have.length(2);
  });

  it('refuses a job with more slots than the setting allows', async () => {
    world.slotsMax = 2;
    const job = await world.outcome(world.submit(TextJob.setAll(keys, 'x')));
    expect(job.error.message).to.include('transactionSlotsMax');
    const read = Object.assign(TextJob.getAll(keys), { isHeavy: true });
    expect(await world.run(read), 'a read is exempt').to.have.length(keys.length);
    expect(await readAll()).to.deep.equal([undefined]);
  });
});
