/** Tests that a shard which cannot carry out a call says so, and never answers as if it had. */
import { expect } from 'chai';
import { ShardMachine } from '../../src/shard/apply/shard-machine.js';
import { Call } from '../../src/shard/base/call.js';
import type { Job } from '../../src/shard/executor/job.js';
import { fencesMax } from '../../src/shard/transactions/participant/fences.js';
import { prefixInterval } from '../../src/slots/key-interval.js';
import { slotCount, slotOf } from '../../src/slots/slot.js';
import { MemoryEngine } from '../../storage/index.js';
import { bytes, clientId, put, write } from './support/command-texts.js';
import { Replica } from './support/replica.js';
import { ServedShard } from './support/served-shard.js';

const key = bytes('k');
const job: Job<void> = {
  keys: [key],
  execute: async (keyspace) => {
    keyspace.delete(key);
  },
};
const getOutcome = (promise: Promise<unknown>): Promise<unknown> =>
  promise.catch((error: unknown) => error);

/** Each function makes a call that needs a log entry, and resolves with its error. */
const proposals = {
  'a flush': ({ shard }) => getOutcome(shard.flush([{ first: 0, last: slotCount - 1 }])),
  'a hash request': ({ shard }) => new Promise((resolve) => shard.proposeHash(resolve)),
  'a write': ({ shard }) =>
    new Promise((resolve) => shard.write([write(put('k', 'new'))], new Call(), resolve)),
  'a job': ({ shard }) => getOutcome(shard.execute(job, new Call())),
} satisfies Record<string, (served: ServedShard) => Promise<unknown>>;

describe('a call that a shard cannot log', () => {
  let served: ServedShard;
  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('k', 'old')));
  });
  const stepDown = (): void => served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });

  async function expectRefusal(call: () => Promise<unknown>, error: object): Promise<void> {
    const { length } = served.group.proposed;
    expect(await call()).to.include({ outcome: 'notApplied', ...error });
    await served.settle();
    expect(served.group.proposed).to.have.length(length);
  }

  for (const [name, propose] of Object.entries(proposals)) {
    it(`is refused by a follower: ${name}`, async () => {
      stepDown();
      await expectRefusal(() => propose(served), { code: 'KV_UNAVAILABLE' });
    });

    it(`has an unknown outcome if the leader is deposed meanwhile: ${name}`, async () => {
      served.group.atOnce = false;
      const outcome = propose(served);
      await served.until('the proposal', () => served.group.waiting.length > 0);
      stepDown();
      expect(await outcome).to.include({ outcome: 'unknown' });
    });
  }

  it('is refused if it needs a fence beyond the limit, or on a follower', async () => {
    const drain = (name: string): Promise<unknown> =>
      getOutcome(served.shard.drainForFlush(name, [{ first: 0, last: 0 }]));
    for (let n = 0; n < fencesMax; n++) expect(await drain(String(n))).to.equal(true);
    await expectRefusal(() => drain('last'), { code: 'KV_OVERLOADED' });
    stepDown();
    await expectRefusal(() => drain('last'), { code: 'KV_UNAVAILABLE' });
  });

  it('is refused before the shard has its slots', async () => {
    served = new ServedShard(
      Replica.fresh(new MemoryEngine(), 1, (...at) => new ShardMachine(...at)),
    );
    served.group.lead();
    const { shard } = served;
    for (const call of [
      () => proposals['a flush'](served),
      () => proposals['a write'](served),
      () => proposals['a job'](served),
      () => getOutcome(shard.executeReadOnly(job)),
      () => getOutcome(shard.transactions.reserve({ claim: undefined, keys: [key] })),
    ])
      await expectRefusal(call, { message: 'the shard is still being created: try again' });
  });

  it('is refused while the group is backlogged', async () => {
    served.group.isBacklogged = true;
    for (const name of ['a write', 'a job'] as const)
      await expectRefusal(() => proposals[name](served), { code: 'KV_OVERLOADED' });
  });

  it('D140: is not repeated once its session has gone on to a later job', async () => {
    const inSession = (sequence: number): Job<void> => ({
      ...job,
      session: { id: clientId(1), sequence, encodeResult: () => bytes(''), decodeResult: () => {} },
    });
    await served.shard.execute(inSession(2), new Call());
    await served.written(write(put('k', 'new')));
    expect(await getOutcome(served.shard.execute(inSession(1), new Call()))).to.include({
      code: 'KV_SESSION_FORGOTTEN',
      outcome: 'unknown',
    });
    expect(await served.values(['k'])).to.deep.equal(['new']);
  });

  it('is not applied if it waits for earlier writes whose outcome becomes unknown', async () => {
    served.group.atOnce = false;
    served.write(write(put('k', 'new')));
    const outcome = getOutcome(served.shard.execute({ ...job, isExclusive: true }, new Call()));
    await served.until('the proposals', () => served.group.waiting.length > 1);
    stepDown();
    expect(await outcome).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
  });
});

describe('a value that a shard cannot decode', () => {
  let served: ServedShard;
  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('k', 'old')));
    const { engine, machine } = served.replica;
    const batch = engine.batch();
    batch.put(machine.valueKey(slotOf(key), key), Buffer.alloc(30, 99));
    await engine.write(batch, { sync: false });
  });

  async function expectStop(): Promise<void> {
    await served.clock.settle();
    expect(served.fatal.map(String)).to.have.length(1);
    expect(String(served.fatal[0])).to.include('value of version 99');
  }

  it('D16: stops the node in a read, which gets no answer', async () => {
    const call = served.read(['k']);
    await expectStop();
    expect(call.answers).to.deep.equal([]);
  });

  it('D16: stops the node in a scan, which gets no answer', async () => {
    const call = served.scan({ slot: slotOf(key) });
    await expectStop();
    expect(call.answers).to.deep.equal([]);
  });

  it('D16: stops the node in a range, which fails', async () => {
    const view = await served.shard.views.open({ range: prefixInterval(key) });
    expect(await getOutcome(view.read(1000))).to.include({ code: 'KV_UNAVAILABLE' });
    await expectStop();
  });

  it('fails a job, which writes nothing', async () => {
    const { length } = served.group.proposed;
    expect(String(await proposals['a job'](served))).to.include('value of version 99');
    expect(served.group.proposed).to.have.length(length);
  });
});

describe('an expiry sweep whose engine fails', () => {
  it('stops the node', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'old', { ttlMs: 100 })));
    const failure = new Error('input/output error');
    served.replica.engine.iterate = (): never => {
      throw failure;
    };
    expect(await getOutcome(served.pass(1000))).to.equal(failure);
    expect(served.shard.keys).to.equal(1);
  });
});
