/** A script shares a round with a job that fails, or meets a locked slot or a bad block. */
import { expect } from 'chai';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { KvError } from '../../../src/runtime/errors.js';
import { timeSliceMs } from '../../../src/runtime/time-slice.js';
import { slotOf } from '../../../src/slots/slot.js';
import { getNextKey, KeyKind, type MemoryEngine } from '../../../storage/index.js';
import { freezeScriptTime, WorldRedis } from '../../resp/support/world-redis.js';
import { bytes } from '../support/command-texts.js';
import { TextJob, type TextProgram } from './text-jobs.js';
import { keyOn, World } from './world.js';

const own = keyOn(1, 'own');
const [counter, troubled] = [keyOn(1, 'counter'), keyOn(1, 'troubled')];

describe('a round that reads without waiting', function () {
  this.timeout(60_000);
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
  });
  afterEach(() => world.close());

  const evaluate = async (source: string): Promise<unknown> =>
    (await redis.submit([['EVAL', source, 1, own]]))[0];
  const increment = (key: string): Promise<unknown> =>
    evaluate(`return redis.call('incr', '${key}')`);
  const runLoading = (program: (job: TextJob) => TextProgram): Promise<unknown> => {
    const job: TextJob = new TextJob([own], (store) => program(job)(store));
    job.loadsKeys = true;
    return world.run(job);
  };

  /** Submits a job between two bystanders, which must each take effect once and in order. */
  async function runBetweenBystanders(submit: () => Promise<unknown>): Promise<[Promise<unknown>]> {
    const [first, middle, last] = [increment(counter), submit(), increment(counter)];
    middle.catch(() => undefined);
    expect(await world.resolve(Promise.all([first, last]))).to.eql([1, 2]);
    return [middle];
  }

  it('returns no promise for an undeclared key or an element that is at hand', async () => {
    const query = { kind: 'record', recordKind: KeyKind.element, key: bytes('e') } as const;
    const results = await runLoading((job) => ({ reader }) => {
      const origin = reader.load([bytes(counter)], job);
      return Promise.resolve([origin, reader.find(bytes(counter))?.slot.query(query)]);
    });
    expect(results).to.eql(['local', { kind: 'record', record: undefined }]);
  });

  it("answers at once for the elements of the coordinator's shard, also without a script", async () => {
    await redis.run(['RPUSH', own, 'x'.repeat(5000), 'y']);
    const { local_queries } = transactionCounts;
    expect(await redis.run(['LINDEX', own, 1], ['INCR', counter])).to.eql(['y', 1]);
    expect(transactionCounts.local_queries).to.be.above(local_queries);
    expect(world.link.history.filter((call) => call.startsWith('read'))).to.eql([]);
  });

  for (const kind of ['keys', 'elements'])
    it(`yields to the event loop when ${kind} at hand have used up its time slice`, async () => {
      const waits = await runLoading((job) => async ({ reader }) => {
        let ticks = 0;
        const seen: number[] = [];
        for (let n = 0; n < 4; n++) {
          world.clock.atEndOfTick(() => (ticks = n + 1));
          if (n === 2) world.clock.stall(timeSliceMs);
          const key = bytes(keyOn(1, `key${n}-`));
          const query = { kind: 'record', recordKind: KeyKind.element, key } as const;
          await (kind === 'keys'
            ? reader.load([key], job)
            : reader.find(bytes(own))?.slot.query(query));
          seen.push(ticks);
        }
        return seen;
      });
      expect(waits).to.eql([0, 0, 3, 3]);
    });

  it('commits the bystanders of a job that fails after a write', async () => {
    const commands = [`SET ${own} 1`, `INCR ${counter}`, ['SET', '', 1]];
    const [failing] = await runBetweenBystanders(() => redis.submit(commands));
    expect(await world.resolve(failing.catch((error: unknown) => error))).to.be.instanceOf(KvError);
    expect(await world.finalValues([counter, own])).to.eql(['2', undefined]);
  });

  it('commits the bystanders of a job that waits for a locked slot', async () => {
    const trap = world.link.hold('finish', 1);
    await world.run(TextJob.setAll([keyOn(2), troubled], '10'));
    const [waiting] = await runBetweenBystanders(() => increment(troubled));
    trap.release();
    expect(await world.resolve(waiting)).to.equal(11);
  });

  it('commits a job whose local read meets a bad block, and its bystanders', async () => {
    const [declared, damaged] = [keyOn(2), keyOn(2, 'damaged')];
    await redis.run(['SET', damaged, 'sound']);
    const { machine } = world.replica(2, 1);
    const start = machine.valueKey(slotOf(bytes(damaged)), bytes(damaged));
    (machine.engine as MemoryEngine).addBadBlock({ start, end: getNextKey(start) });
    const script = ['EVAL', `return redis.call('get', '${damaged}')`, 2, own, declared];
    const [reading] = await runBetweenBystanders(() => redis.submit([script]));
    expect(await world.resolve(reading)).to.eql(['sound']);
  });
});
