import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import type { Job } from '../../../src/shard/shard.js';
import { oneEntryLimits } from '../../../src/config/job-budget.js';
import { OutsideSlotError } from '../../../src/shard/values/key-source.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { slotCount, slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { pinAt } from '../support/pinning.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';

/** Builds a job that declares one key of the slot `{s}`, and may load all others. */
function createJob<T>(execute: Job<T>['execute'], onCommitted?: () => void): Job<T> {
  return { keys: [bytes('{s}declared')], loadsKeys: true, execute, onCommitted };
}

async function read(keyspace: TransactionKeyspace, key: string): Promise<string> {
  await keyspace.load([bytes(key)]);
  return keyspace.find(bytes(key), 'string')?.toString() ?? '-';
}

async function store(keyspace: TransactionKeyspace, key: string, value: string): Promise<void> {
  await keyspace.load([bytes(key)]);
  keyspace.set(bytes(key), Buffer.from(value));
}

async function listKeys(keyspace: TransactionKeyspace): Promise<string> {
  const page = await keyspace.scan({ prefix: bytes('{s}'), after: undefined, lengthMax: 100 });
  return page.keys.map(({ key }) => text(key).slice(3)).join();
}

/** Returns a function that runs `action` at its first call only, as a job may run many times. */
function once(action: () => unknown): () => Promise<void> {
  let hasRun = false;
  return async () => {
    if (hasRun) return;
    hasRun = true;
    await action();
  };
}

const catchError = (promise: Promise<unknown>): Promise<unknown> =>
  promise.catch((error: unknown) => error);

describe('jobs that load undeclared keys', () => {
  let served: ServedShard;
  const execute = <T>(job: Job<T>): Promise<T> => served.shard.execute(job, new Call());

  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('{s}a', '1')), write(put('{s}b', '1')));
  });

  it('D110: a read-only job sees one state, although a write is applied between its loads', async () => {
    const job = createJob(async (keyspace) => {
      const first = await read(keyspace, '{s}a');
      await run(served, 'mset {s}a 2 {s}b 2 {s}c 2');
      return [first, await read(keyspace, '{s}b'), await listKeys(keyspace)];
    });
    expect(await served.shard.executeReadOnly(job)).to.deep.equal(['1', '1', 'a,b']);
  });

  it('D110: a job runs again if a write that was proposed before it changes a loaded key', async () => {
    for (const key of ['{s}a', '{s}absent']) {
      const overwrite = once(() => served.write(write(put(key, 'new'))));
      const job = createJob(async (keyspace) => {
        await store(keyspace, '{s}copy', await read(keyspace, key));
        await overwrite();
      });
      await execute(job);
      expect(await served.values(['{s}copy']), key).to.deep.equal(['new']);
    }
  });

  it('shows each job the undeclared writes of earlier jobs in its batch, but not of failed ones', async () => {
    const append = (letter: string): Promise<unknown> =>
      catchError(
        execute(
          createJob(async (keyspace) => {
            await store(keyspace, '{s}a', (await read(keyspace, '{s}a')) + letter);
            if (letter === '!') throw new Error('failed');
          }),
        ),
      );
    const proposed = served.group.proposed.length;
    await Promise.all(['x', '!', 'y'].map(append));
    expect(served.group.proposed.length - proposed).to.equal(1);
    expect(await served.values(['{s}a'])).to.deep.equal(['1xy']);
  });

  it('D22: a read-only job hides a loaded key only after log time has passed its expiry', async () => {
    await run(served, 'set {s}a 1 px 50');
    const expiresAtMs = served.replica.machine.logTimeMs + 50;
    served.shard.close();
    served.clock.jump(60);
    expect(served.replica.machine.logTimeMs).to.be.below(expiresAtMs);
    const job = createJob((keyspace) => read(keyspace, '{s}a'));
    expect(await served.shard.executeReadOnly(job)).to.equal('-');
    expect(served.replica.machine.logTimeMs).to.be.at.least(expiresAtMs);
  });

  it('D110: a scan misses no key that is created before its job commits', async () => {
    const create = once(() => served.write(write(put('{s}c', '1'))));
    const job = createJob(async (keyspace) => {
      const keys = await listKeys(keyspace);
      await create();
      return keys;
    });
    expect(await execute(job)).to.equal('a,b,c');
  });

  it('D110: a scan shows no key that is flushed before its job commits', async () => {
    const slot = slotOf(bytes('{s}'));
    let runs = 0;
    const job = createJob(async (keyspace) => {
      const keys = await listKeys(keyspace);
      // The second run is the one that holds the slot's lock.
      if (++runs === 2) await served.shard.flush([{ first: slot, last: slot }]);
      return keys;
    });
    expect(await execute(job)).to.equal('');
  });

  it('D112: reports each commit once and in job order, also after a conflict', async () => {
    const events: string[] = [];
    const overwrite = once(() => served.write(write(put('{s}a', 'new'))));
    const jobs = ['x', 'y'].map((name) =>
      createJob(
        async (keyspace) => {
          events.push(`${name} reads ${await read(keyspace, '{s}a')}`);
          await overwrite();
        },
        () => events.push(`${name} commits`),
      ),
    );
    await Promise.all(jobs.map(execute));
    expect(events.join()).to.equal(
      'x reads 1,y reads 1,x reads new,y reads new,x commits,y commits',
    );
  });

  it('D23: a read-only job does not report a key as absent that was pinned during its read', async () => {
    const { engine } = served.replica.machine;
    const getMany = engine.getManyWithinBytes.bind(engine);
    const pin = { slot: toSlotOrPin(slotCount), key: bytes('{s}a'), isPrefix: false };
    const pinKey = once(() => pinAt(served.replica, pin, 1));
    engine.getManyWithinBytes = async (...args) => {
      await pinKey();
      return getMany(...args);
    };
    const job = createJob((keyspace) => read(keyspace, '{s}a'));
    const readOnce = (): Promise<unknown> => catchError(served.shard.executeReadOnly(job));
    expect(await readOnce()).to.include({ code: 'KV_MOVING' });
    expect(await readOnce()).to.be.instanceOf(OutsideSlotError);
  });

  it('commits nothing if a loaded key is pinned before the commit', async () => {
    const pin = { slot: toSlotOrPin(slotCount), key: bytes('{s}a'), isPrefix: false };
    const pinKey = once(() => pinAt(served.replica, pin, 1));
    const job = createJob(async (keyspace) => {
      await store(keyspace, '{s}b', 'changed');
      await store(keyspace, '{s}a', 'changed');
      await pinKey();
    });
    expect(await catchError(execute(job))).to.be.instanceOf(OutsideSlotError);
    expect(await served.values(['{s}a', '{s}b'])).to.deep.equal(['1', '1']);
  });

  it('rejects a key of another slot', async () => {
    const job = createJob((keyspace) => read(keyspace, '{t}a'));
    expect(await catchError(execute(job))).to.be.instanceOf(OutsideSlotError);
  });

  it('limits the number of keys that one job loads, and then changes nothing', async () => {
    const job = createJob(async (keyspace) => {
      await store(keyspace, '{s}a', 'changed');
      await keyspace.load(Array.from({ length: oneEntryLimits.keys }, (_, n) => bytes(`{s}${n}`)));
    });
    const error = await catchError(execute(job));
    expect(String(error)).to.include('may read 10000 undeclared keys');
    expect(await served.values(['{s}a'])).to.deep.equal(['1']);
  });

  itWithAllCases('limits the bytes that one job loads', async () => {
    const keys = Array.from({ length: 41 }, (_, n) => `{s}${n}`);
    for (const key of keys) await run(served, `set ${key} ${'x'.repeat(2 ** 20)}`);
    const job = createJob(async (keyspace) => keyspace.load(keys.map(bytes)));
    expect(String(await catchError(execute(job)))).to.include('bytes of undeclared keys');
  });
});
