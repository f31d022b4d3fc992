import { expect } from 'chai';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { catchUpMsMax } from '../../../src/shard/transactions/participant/replica-views.js';
import { defaultRoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { slotCount, slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { freezeScriptTime, WorldRedis } from '../../resp/support/world-redis.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, write } from '../support/command-texts.js';
import { TextJob, type TextStore } from './text-jobs.js';
import { keyOn, World } from './world.js';

/** Node 1 coordinates the jobs, which declare these keys. It follows shards 2 and 3. */
const declared = [keyOn(1), keyOn(2), keyOn(3)];
const [x, y] = [keyOn(2, 'x'), keyOn(3, 'y')];
const lightKeysMax = 200;

describe('a round that reads from local replicas', function () {
  this.timeout(60_000);
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  let before: typeof transactionCounts;
  beforeEach(async () => {
    world = await World.start({ ...defaultRoundLimits, lightKeysMax });
    redis = new WorldRedis(world);
    before = { ...transactionCounts };
  });
  afterEach(() => world.close());

  const count = (name: keyof typeof before): number => transactionCounts[name] - before[name];
  const countCalls = (name: string): number =>
    world.link.history.filter((call) => call.startsWith(name)).length;
  const submitScript = async (source: string): Promise<unknown> =>
    (await redis.submit([['EVAL', source, declared.length, ...declared]]))[0];
  const evaluate = (source: string): Promise<unknown> => world.resolve(submitScript(source));

  async function setX(value: string): Promise<void> {
    const call = world.write(2, write(put(x, value)));
    await world.until('the put', () => call.answers.length > 0);
  }

  /** Runs a job that reads `x`, waits for `meanwhile`, and then goes on with the value that it has read. */
  async function runAround(
    meanwhile: () => Promise<unknown>,
    proceed: (value: string | undefined, store: TextStore) => unknown = () => undefined,
  ): Promise<TextJob> {
    let resume: (() => void) | undefined;
    const job = new TextJob(declared, async (store) => {
      const value = await store.get(x);
      if (job.executions === 1) await new Promise<void>((resolve) => (resume = resolve));
      await proceed(value, store);
      return value;
    });
    job.loadsKeys = true;
    world.submit(job);
    await world.until('the job has read', () => resume !== undefined);
    expect(count('local_keys')).to.equal(1);
    await meanwhile();
    resume?.();
    return world.outcome(job);
  }

  /** Leaves `x` at `old` on node 1, as if it had changed just after that node's read index. */
  async function makeReplicaStale(): Promise<void> {
    await setX('old');
    const { shard, machine } = world.replica(2, 1);
    const view = await world.resolve(shard.transactions.openView());
    Object.assign(shard.transactions, { openView: () => Promise.resolve(view) });
    machine.pause();
    await setX('new');
  }

  it('reserves 100 undeclared keys with one further call for each shard', async () => {
    await evaluate(`for n = 1, 100 do redis.call('incr', 'key' .. n) end`);
    expect([count('local_keys'), count('rounds'), countCalls('reserve')]).to.eql([100, 1, 6]);
    expect(await world.finalValues(['key1', 'key100'])).to.eql(['1', '1']);
  });

  it('reads the elements of a collection without a call', async () => {
    await redis.run(['ZADD', x, ...Array.from({ length: 300 }, (_, n) => [n, `m${n}`]).flat()]);
    const source = `return {redis.call('zrank', '${x}', 'm250'), redis.call('zpopmin', '${x}')}`;
    expect(await evaluate(source)).to.eql([250, ['m0', '0']]);
    expect(count('local_queries')).to.be.above(0);
    expect(countCalls('read')).to.equal(0);
  });

  itWithAllCases(
    'reads the keys of a heavy job locally too, instead of predicting them',
    async () => {
      await evaluate(`for n = 1, 500 do redis.call('incr', 'key' .. n) end`);
      expect(count('heavy_rounds')).to.equal(1);
      expect(count('local_keys')).to.equal(lightKeysMax - declared.length + 500);
      expect(await world.finalValues(['key1', 'key500'])).to.eql(['1', '1']);
    },
  );

  it('reads locally although a read index takes two long round trips', async () => {
    world.network.findRoundTripMs = () => 40;
    await evaluate(`for n = 1, 100 do redis.call('incr', 'key' .. n) end`);
    expect([count('local_keys'), count('rounds')]).to.eql([100, 1]);
  });

  it('waits for the reservations of distant leaders, instead of starting another round', async () => {
    Object.defineProperty(world.replica(1, 1).group, 'distanceMs', { value: 150 });
    world.link.transmit = (call) => {
      world.clock.after(call.name === 'reserve' ? 500 : 0, () => call.deliver());
    };
    await evaluate(`redis.call('incr', KEYS[2])`);
    expect(count('rounds')).to.equal(1);
  });

  it('waits only once for a lagging replica, and uses it again when it has caught up', async () => {
    const resume = world.replica(2, 1).machine.pause();
    await setX('new');
    const read = `return redis.call('get', '${x}')`;
    expect(await evaluate(read)).to.equal('new');
    const startMs = world.clock.monotonicMs();
    expect(await evaluate(read)).to.equal('new');
    expect(world.clock.monotonicMs() - startMs).to.be.below(catchUpMsMax);
    expect(count('local_keys')).to.equal(0);
    resume();
    await world.pass(100);
    expect([await evaluate(read), count('local_keys'), count('rounds')]).to.eql(['new', 1, 3]);
  });

  it('does not wait for a lagging replica if it only reads elements on another shard', async () => {
    await redis.run([
      'ZADD',
      keyOn(1),
      ...Array.from({ length: 300 }, (_, n) => [n, `m${n}`]).flat(),
    ]);
    world.replica(2, 1).machine.pause();
    await setX('new');
    const startMs = world.clock.monotonicMs();
    expect(await evaluate(`return redis.call('zpopmin', KEYS[1])`)).to.eql(['m0', '0']);
    expect(world.clock.monotonicMs() - startMs).to.be.below(catchUpMsMax);
  });

  for (const [fault, read] of Object.entries({
    hangs: () => new Promise(() => undefined),
    fails: () => Promise.reject(new Error('a bad block')),
    throws: () => expect.fail('a bad block'),
  }))
    it(`T20: asks the leader if its first local read ${fault}`, async () => {
      await setX('new');
      const openView = (): Promise<unknown> => Promise.resolve({ readKeys: read, answer: read });
      Object.assign(world.replica(2, 1).shard.transactions, { openView });
      expect(await evaluate(`return redis.call('get', '${x}')`)).to.equal('new');
      expect(count('unconfirmed_rounds')).to.equal(1);
    });

  it('waits at the leader for a slot that another round has locked', async () => {
    const trap = world.link.hold('finish', 2);
    await world.run(TextJob.setAll([y, x], 'new'));
    const reply = submitScript(`return redis.call('get', '${x}')`);
    await world.pass(50);
    trap.release();
    expect([await world.resolve(reply), count('local_keys')]).to.eql(['new', 0]);
  });

  it('T19, T20: runs again with reservations if another coordinator has written a key', async () => {
    const job = await runAround(() => world.run(TextJob.setAll([y, x], 'new')));
    expect([job.result, job.executions, count('local_keys')]).to.eql(['new', 2, 1]);
    expect([count('unconfirmed_rounds'), count('conflicts')]).to.eql([1, 0]);
  });

  it('T19: notices that a key has moved to a pin, although no reply names its old slot', async () => {
    const [pin, key, none] = [toSlotOrPin(slotCount), bytes(x), bytes('')];
    const carried = { hashSlot: slotOf(key), after: none, next: none, end: true, records: [] };
    const job = await runAround(async () => {
      for (const step of [
        { kind: 'pin', pin, id: 1, isPrefix: false, key },
        { kind: 'carry', pin, isUnpinning: false, instance: 1, ...carried },
        { kind: 'pinned', pin, id: 1 },
      ] as const)
        await world.resolve(world.leader(2).shard.proposePinStep(step));
      await setX('new');
    });
    expect([job.result, count('unconfirmed_rounds')]).to.eql(['new', 1]);
  });

  it("T19: judges expiry by the leader's time, and has the leader log it", async () => {
    await redis.run(`SET ${x} old PX 20`);
    const expiryMs = world.clock.wallMs() + 20;
    world.clock.stall(30);
    expect(await evaluate(`return redis.call('exists', '${x}')`)).to.equal(0);
    expect([count('local_keys'), count('conflicts')]).to.eql([1, 0]);
    expect(world.leader(2).machine.logTimeMs).to.be.at.least(expiryMs);
  });

  for (const [effect, statement] of Object.entries({
    reply: `return 'wrong'`,
    error: `error('wrong')`,
    message: `redis.call('publish', 'news', 'wrong')`,
    write: `redis.call('set', '${y}', 'wrong')`,
    'move to the heavy lane': `for n = 1, 500 do redis.call('get', 'key' .. n) end`,
  }))
    it(`T19, T20: discards a script's ${effect} that stems from an outdated value`, async () => {
      await makeReplicaStale();
      const source = `if redis.call('get', '${x}') == 'old' then ${statement} end return 'right'`;
      expect(await evaluate(source)).to.equal('right');
      expect([count('unconfirmed_rounds'), count('heavy_rounds')]).to.eql([1, 0]);
      expect([redis.messages, await redis.run(`GET ${y}`)]).to.eql([[], [null]]);
    });

  it('T20: does not fail a job whose executor throws because of an outdated value', async () => {
    const job = await runAround(
      () => setX('new'),
      (value) => expect(value).to.equal('new'),
    );
    expect(job.result).to.equal('new');
  });

  it('T20: reports an error that recurs with reservations', async () => {
    const job = await runAround(
      () => world.settle(),
      () => expect.fail('always'),
    );
    expect(() => job.result).to.throw('always');
    expect(job.executions).to.equal(2);
  });

  it('T20: does not let a job wait for a stuck lock that only an outdated value leads to', async () => {
    world.link.hold('finish', 3);
    world.link.hold('status');
    await world.run(TextJob.setAll([keyOn(2, 'other'), y], 'locked'));
    const job = await runAround(
      () => setX('new'),
      (value, store) => value ?? store.get(y),
    );
    expect(job.result).to.equal('new');
  });

  for (const isHeavy of [false, true])
    it(`T20: stops a ${isHeavy ? 'heavy' : 'light'} job that loops because of an outdated value`, async () => {
      await makeReplicaStale();
      let running = 0;
      const job = new TextJob(declared, async ({ get, reader }) => {
        expect(++running, 'concurrent executions').to.equal(1);
        try {
          while ((await get(x)) === 'old') {
            await new Promise<void>((resolve) => world.clock.after(70, resolve));
            await reader.pause();
          }
        } finally {
          running--;
        }
        return 'ended';
      });
      expect(await world.run(Object.assign(job, { isHeavy, loadsKeys: true }))).to.equal('ended');
      expect([job.executions, count('heavy_rounds')]).to.eql([2, isHeavy ? 2 : 0]);
    });
});
