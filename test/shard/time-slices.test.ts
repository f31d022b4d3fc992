import { expect } from 'chai';
import { Call } from '../../src/shard/base/call.js';
import type { Engine } from '../../storage/index.js';
import { timeSliceMs } from '../../src/runtime/time-slice.js';
import type { Job } from '../../src/shard/executor/optimistic-executor.js';
import { lingerMsMax } from '../../src/shard/writes/linger-policy.js';
import type { Shard } from '../../src/shard/shard.js';
import { pageMsMax } from '../../src/shard/reads/shard-scans.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';
import { itWithAllCases } from '../support/cases.js';
import { ManualClock } from '../support/manual-clock.js';
import { longestStall, SlowEngine } from '../support/slow-engine.js';
import { bytes, put, text, write } from './support/command-texts.js';
import { run } from './support/redis-commands.js';
import { Replica, WholeShard } from './support/replica.js';
import { ServedShard } from './support/served-shard.js';
import { DirectRound } from './transactions/direct-round.js';
import { buildTestJob } from '../resp/support/test-job.js';

const keys = Array.from({ length: 300 }, (_, n) => `key-${n}`);
/** One read may begin just before the slice ends. */
const stallMsMax = timeSliceMs + 1;

/** A leader with keys in 300 slots, on a disk where each read takes 1 ms. */
async function slowShard(): Promise<{ served: ServedShard; engine: SlowEngine }> {
  const clock = new ManualClock();
  const engine = new SlowEngine(clock);
  const replica = Replica.fresh(engine, 1, (...at) => new WholeShard(...at, clock));
  const served = new ServedShard(replica, clock);
  served.group.lead();
  await served.written(...keys.map((key) => write(put(key, 'v', { ttlMs: 3_600_000 }))));
  engine.blockMs = 1;
  return { served, engine };
}

describe('a shard on a slow disk', () => {
  it('R48: yields to the event loop during a scan, and bounds the time per page', async () => {
    const { served } = await slowShard();
    const { clock } = served;
    const found: string[] = [];
    const stallMs = await longestStall(clock, async () => {
      for (let cursor: Uint8Array | undefined, done = false; !done;) {
        const sinceMs = clock.monotonicMs();
        const page = await served.page({ prefix: bytes('key-29'), cursor });
        expect(clock.monotonicMs() - sinceMs).to.be.at.most(pageMsMax + 2);
        found.push(...page.kvs.map(({ key }) => text(key)));
        ({ cursor, done } = page);
      }
    });
    expect(found).to.have.members(keys.filter((key) => key.startsWith('key-29')));
    expect(stallMs).to.be.at.most(stallMsMax);
  });

  it('prefetches many slots at once for a scan with few hits, and none for a dense scan', async () => {
    const { served, engine } = await slowShard();
    engine.blockMs = 0;
    let [started, running, runningMax] = [0, 0, 0];
    (engine as Engine).prefetchPage = async () => {
      started++;
      runningMax = Math.max(runningMax, ++running);
      await Promise.resolve();
      running--;
    };
    await served.page({ prefix: bytes('key-') });
    expect(started).to.equal(0);
    const found: string[] = [];
    for (let cursor: Uint8Array | undefined, done = false; !done;) {
      const page = await served.page({ prefix: bytes('key-299'), cursor });
      found.push(...page.kvs.map(({ key }) => text(key)));
      ({ cursor, done } = page);
    }
    expect([found, runningMax]).to.deep.equal([['key-299'], 32]);
  });

  it('rejects a scan whose engine closes while it yields, without reporting a fatal error', async () => {
    const { served, engine } = await slowShard();
    const call = served.scan();
    const sinceMs = served.clock.monotonicMs();
    await served.until('the first read', () => served.clock.monotonicMs() > sinceMs);
    await engine.close();
    await served.settle();
    expect(call.error.code).to.equal('KV_UNAVAILABLE');
  });

  it('R48: yields to the event loop while it loads its state', async () => {
    const { served } = await slowShard();
    const { machine } = served.replica;
    expect(await longestStall(served.clock, () => machine.load())).to.be.at.most(stallMsMax + 2);
    expect(machine.dueTimes.listSlotsDueBy(Infinity)).to.have.members([...new Set(slotsOf(keys))]);
  });

  it('R48: yields to the event loop while it exports many slots', async () => {
    const { served } = await slowShard();
    let records = 0;
    const stallMs = await longestStall(served.clock, async () => {
      for (const slot of new Set(slotsOf(keys.slice(0, 30))))
        records += (await served.shard.exports.readScanPart(slot, bytes(''), room)).records.length;
    });
    expect(records).to.be.at.least(30);
    expect(stallMs).to.be.at.most(stallMsMax);
  });

  it('aborts an export if leadership is lost while it yields', async () => {
    const { served, engine } = await slowShard();
    engine.blockMs = timeSliceMs;
    const part = served.shard.exports.readScanPart(slotOf(bytes('key-0')), bytes(''), room);
    const outcome = part.then(
      () => 'exported',
      (error: { code: string }) => error.code,
    );
    served.replica.machine.onLeadership({
      leading: false,
      readClocks: () => ({ earliestMs: 0, latestMs: 0 }),
    });
    expect(await outcome).to.equal('KV_UNAVAILABLE');
  });
});

describe('many jobs that become ready together', () => {
  /** Starts a job of 1 ms for each key, and returns the longest stall and the order of the jobs. */
  async function runJobs(
    start: (shard: Shard, job: Job<void>) => Promise<void>,
  ): Promise<{ stallMs: number; order: readonly string[] }> {
    const { served, engine } = await slowShard();
    engine.blockMs = 0;
    const order: string[] = [];
    const createJob = (key: string): Job<void> => ({
      keys: [bytes(key)],
      execute: async (keyspace) => {
        await Promise.resolve();
        served.clock.stall(1);
        if (keyspace.get(bytes(key)) !== undefined) order.push(key);
      },
    });
    const stallMs = await longestStall(served.clock, () =>
      Promise.all(keys.map((key) => start(served.shard, createJob(key)))),
    );
    return { stallMs, order };
  }

  it('R48: share one time slice per tick if they only read', async () => {
    const result = await runJobs((shard, job) => shard.executeReadOnly(job));
    expect(result).to.deep.equal({ stallMs: timeSliceMs, order: keys });
  });

  it('R48: share one time slice per tick if they may write, in different slots', async () => {
    const { stallMs, order } = await runJobs((shard, job) => shard.execute(job, new Call()));
    expect(stallMs).to.be.at.most(stallMsMax);
    expect(order).to.have.members(keys);
  });

  it('R48: share one time slice per tick if they have waited for a lock', async () => {
    const { served, engine } = await slowShard();
    engine.blockMs = 0;
    const holder = await new DirectRound(served.shard, 5).lock('key-0', 'new');
    const reads = keys.map(() =>
      served.shard.executeReadOnly({
        keys: [bytes('key-0')],
        execute: () => Promise.resolve(served.clock.stall(1)),
      }),
    );
    await served.settle();
    const stallMs = await longestStall(served.clock, () =>
      Promise.all([holder.finish(), ...reads]),
    );
    // The jobs took no time before the unlock, so the first group has the maximum of 32 jobs.
    expect(stallMs).to.be.within(1, 32);
  });

  itWithAllCases(
    'R48: share one time slice per tick if they are retried after a conflict',
    async () => {
      const { served, engine } = await slowShard();
      engine.blockMs = 0;
      // These writes are logged before the jobs' commits, but applied only after the jobs have read.
      served.group.atOnce = false;
      served.write(...keys.map((key) => write(put(key, 'new'))));
      await served.pass(lingerMsMax);
      const seen: string[] = [];
      const jobs = keys.map((key) => {
        const execute: Job<void>['execute'] = (keyspace) => {
          served.clock.stall(1);
          const value = keyspace.get(bytes(key));
          if (Buffer.isBuffer(value)) seen.push(text(value));
          keyspace.set(bytes(key), Buffer.from('job'));
          return Promise.resolve();
        };
        return served.shard.execute({ keys: [bytes(key)], execute }, new Call());
      });
      await served.until('the first attempts', () => seen.length === keys.length);
      const stallMs = await longestStall(served.clock, async () => {
        served.group.atOnce = true;
        await served.group.applyWaiting();
        await served.until('the retries', () => seen.length === 2 * keys.length);
      });
      await served.pass(lingerMsMax);
      await Promise.all(jobs);
      expect(seen).to.deep.equal([...keys.map(() => 'v'), ...keys.map(() => 'new')]);
      expect(stallMs).to.be.at.most(stallMsMax);
    },
  );

  it('let a writer pass a backlog of reads, and skip the reads whose callers have given up', async () => {
    const { served } = await slowShard();
    const order: string[] = [];
    const createJob = (name: string, onRun?: () => void): Job<void> => ({
      keys: [bytes('key-0')],
      execute: () => {
        served.clock.stall(timeSliceMs);
        order.push(name);
        onRun?.();
        return Promise.resolve();
      },
    });
    const call = new Call();
    let written: Promise<void> | undefined;
    const startWrite = (): void => {
      call.end();
      written = served.shard.execute(createJob('write'), new Call());
    };
    const outcomes = await Promise.allSettled([
      served.shard.executeReadOnly(createJob('first', startWrite)),
      served.shard.executeReadOnly(createJob('abandoned'), call),
      served.shard.executeReadOnly(createJob('last')),
    ]);
    await written;
    expect(order).to.deep.equal(['first', 'write', 'last']);
    expect(outcomes[1].status).to.equal('rejected');
  });

  it('fail if the replica closes while they wait, because its keys may be deleted', async () => {
    const { served } = await slowShard();
    const execute = (): Promise<string> => {
      served.clock.stall(timeSliceMs);
      served.group.caughtUpAtMs = Number.NEGATIVE_INFINITY;
      return Promise.resolve('answered');
    };
    const outcomes = ['key-0', 'key-1'].map((key) =>
      served.shard
        .executeReadOnly({ keys: [bytes(key)], execute })
        .catch((error: { code: string }) => error.code),
    );
    expect(await Promise.all(outcomes)).to.deep.equal(['answered', 'KV_UNAVAILABLE']);
  });
});

describe('a job that reads a large collection', () => {
  const length = 10_000;
  let served: ServedShard;

  before(async () => {
    const slow = await slowShard();
    slow.engine.blockMs = 0;
    served = slow.served;
    await served.pass(lingerMsMax);
    const elements = Array.from({ length }, (_, n) => n).join(' ');
    expect(await run(served, `rpush list ${elements}`)).to.equal(`:${length}`);
  });

  /** Starts LRANGE, and calls `onStart` once it is executing. */
  function readList(onStart: () => void, call: Call): Promise<unknown> {
    const commands = ['lrange list 0 -1'.split(' ').map((word) => Buffer.from(word))];
    const { job } = buildTestJob({ commands, version: 2 });
    const execute: typeof job.execute = (keyspace) => {
      onStart();
      return job.execute(keyspace);
    };
    return served.shard.executeReadOnly({ ...job, execute }, call);
  }

  it('R48: finishes before a backlog of short jobs that came later', async () => {
    const backlog: Promise<void>[] = [];
    let finished = 0;
    const execute = (): Promise<void> => {
      served.clock.stall(timeSliceMs);
      finished++;
      return Promise.resolve();
    };
    await readList(() => {
      for (const key of keys)
        backlog.push(served.shard.executeReadOnly({ keys: [bytes(key)], execute }));
    }, new Call());
    expect(finished).to.be.below(keys.length / 2);
    await Promise.all(backlog);
  });

  it('stops once its request has ended', async () => {
    const call = new Call();
    const outcome = await readList(() => call.end(), call).catch((e: unknown) => e);
    expect(outcome).to.have.property('code', 'KV_DEADLINE');
  });
});

const room = { bytesMax: 1 << 16, lengthMax: 100 };
const slotsOf = (names: readonly string[]): Slot[] => names.map((key) => slotOf(bytes(key)));
