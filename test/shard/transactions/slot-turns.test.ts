import { expect } from 'chai';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { Call } from '../../../src/shard/base/call.js';
import type { Job } from '../../../src/shard/shard.js';
import { slotWaitMsMax } from '../../../src/shard/slot-waits/slot-turns.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, increment, put, write } from '../support/command-texts.js';
import { grant, numberKeys } from '../support/leases.js';
import { lock, store } from '../support/planted-locks.js';
import { run } from '../support/redis-commands.js';
import { RecordedCall, ServedShard } from '../support/served-shard.js';
import { DirectRound, listValues, track } from './direct-round.js';

describe('single-slot work between rounds', () => {
  let served: ServedShard;
  const round = (coordinator: number): DirectRound => new DirectRound(served.shard, coordinator);

  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('a', '1')), write(put('b', '1')));
  });

  it('D170: grants a slot after its own writes, without waiting for those of others', async () => {
    served.group.atOnce = false;
    served.write(write(put('a', '2')));
    await served.settle();
    const [ofA, ofB] = [track(round(5).reserve('a')), track(round(6).reserve('b'))];
    await served.settle();
    expect([ofA.isPending, ofB.value?.kind]).to.deep.equal([true, 'granted']);
    await served.group.applyWaiting();
    await served.settle();
    expect(listValues(ofA.value)).to.deep.equal(['2']);
  });

  it('D170: grants a slot only after the job that is running there', async () => {
    let proceed = (): void => undefined;
    const job: Job<void> = {
      keys: [bytes('a')],
      execute: async (keyspace) => {
        await new Promise<void>((resolve) => (proceed = resolve));
        keyspace.set(bytes('a'), Buffer.from('job'));
      },
    };
    void served.shard.execute(job, new Call());
    await served.settle();
    const reply = track(round(5).reserve('a'));
    await served.settle();
    expect(reply.isPending).to.equal(true);
    proceed();
    await served.settle();
    expect(listValues(reply.value)).to.deep.equal(['job']);
  });

  it('is not held up by a write that was rejected before it was proposed', async () => {
    const invalid = write(put('a', 'x', { ttlMs: -1 }));
    expect(() => served.write(invalid)).to.throw(RangeError);
    expect(listValues(await round(5).reserve('a'))).to.deep.equal(['1']);
  });

  it('D171: gives waiting writes and jobs one turn, in order, before the next round', async () => {
    const first = await round(6).lock('a', '10');
    const next = track(round(5).reserve('a'));
    await served.settle();
    served.write(write(put('a', '20')));
    served.write(write(increment('a', 1)));
    const appended = run(served, 'append a 0');
    await served.settle();
    await first.finish();
    const late = served.write(write(put('a', 'late')));
    await appended;
    await served.settle();
    expect(listValues(next.value)).to.deep.equal(['210']);
    expect(late.answers).to.have.length(0);
  });

  it('D171: keeps the turn of a job that waits in the run queue', async () => {
    const appended = run(served, 'append a 0');
    await Promise.resolve();
    const next = track(round(5).reserve('a'));
    await served.settle();
    expect(listValues(next.value)).to.deep.equal(['10']);
    await appended;
  });

  it('D171: removes expired keys and leases between two rounds', async () => {
    await served.written(write(put('{a}ttl', 'v', { ttlMs: 100 })), grant('{a}lease', 100));
    const first = await round(6).lock('a', 'new');
    const { length } = served.group.proposed;
    await served.pass(150);
    await served.pass(150);
    // Only the checkpoint of the lease passes the lock.
    const kinds = served.group.proposed.slice(length).map((data) => decodeCommand(data).kind);
    expect(kinds).to.deep.equal(['checkpoints']);
    const next = track(round(5).reserve('{a}ttl', '{a}lease'));
    await served.settle();
    await first.finish();
    await served.settle();
    expect(listValues(next.value)).to.deep.equal([undefined, undefined]);
  });

  itWithAllCases('expires the leases of other slots while many wait for a lock', async () => {
    await served.written(...numberKeys('{a}', 2000).map((key) => grant(key, 100)));
    await served.written(grant('other', 200));
    await round(6).lock('a', 'new');
    await served.pass(150);
    await served.pass(100);
    await served.pass(10);
    expect(await served.values(['other'])).to.deep.equal([undefined]);
  });

  it('lets reads pass a reservation', async () => {
    await round(5).reserve('a');
    expect([await served.values(['a']), await run(served, 'strlen a')]).to.deep.equal([
      ['1'],
      ':1',
    ]);
  });

  it('delays only the affected writes of a batch, and keeps the order of the results', async () => {
    const holder = await round(5).lock('a', '10');
    const call = served.write(...['a', 'b', 'a', 'c'].map((key) => write(increment(key, 1))));
    await served.pass(10);
    expect(await served.values(['b', 'c'])).to.deep.equal(['2', '1']);
    expect([call.answers.length, call.mayHaveApplied]).to.deep.equal([0, true]);
    await holder.finish();
    await served.pass(10);
    const { results, getPositions } = call.result;
    expect(results.map((each) => each.kind === 'increment' && each.value)).to.eql([11, 2, 12, 1]);
    expect(getPositions(bytes('b'))[0]?.revision).to.equal(2);
  });

  it('D04: never reports a partly applied batch as not applied', async () => {
    await round(5).lock('a', 'new');
    const partly = served.write(write(put('a', '2')), write(put('b', '2')));
    await served.pass(10);
    served.group.atOnce = false;
    const inFlight = served.write(write(put('a', '3')), write(put('b', '3')));
    const waiting = served.write(write(put('a', '4')));
    await served.pass(10);
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    expect(partly.result.results.map(({ kind }) => kind)).to.deep.equal(['refused', 'put']);
    expect(inFlight.error.outcome).to.equal('unknown');
    expect([waiting.error.outcome, waiting.mayHaveApplied]).to.deep.equal(['notApplied', false]);
  });

  it('D04: drops a waiting write whose request has ended', async () => {
    const holder = await round(5).lock('a', 'new');
    served.write(write(put('a', 'ended'))).end();
    await holder.finish();
    await served.pass(10);
    expect(await served.values(['a'])).to.deep.equal(['new']);
  });

  it('fails writes and jobs with the coordinator of a lock that stays, and logs nothing', async () => {
    await round(5).lock('a', 'new');
    const { length } = served.group.proposed;
    const patient = served.write(write(put('a', '2')));
    const hurried = Object.assign(new RecordedCall(), {
      deadlineMs: served.clock.monotonicMs() + 1000,
    });
    served.shard.write([write(put('a', '3'))], hurried, hurried.done);
    const job = run(served, 'append a x');
    await served.settle();
    await served.pass(950);
    expect([hurried.error.code, patient.answers.length]).to.deep.equal(['KV_MOVING', 0]);
    await served.pass(slotWaitMsMax);
    expect(patient.error.message).to.include('shard 5');
    expect(await job).to.equal('KV_MOVING');
    expect(served.group.proposed).to.have.length(length);
  });

  it('lets a job that apply has refused wait for the unlock', async () => {
    served.group.atOnce = false;
    const job = run(served, 'append a x');
    await served.settle();
    const finish = await lock(served.replica, store('a', 'new'));
    await served.group.applyWaiting();
    await served.settle();
    expect(served.group.waiting).to.have.length(0);
    served.group.atOnce = true;
    await finish();
    expect(await job).to.equal(':4');
  });

  it('T2: repeats a scan of a slot that a round of an earlier leader has locked', async () => {
    served.group.atOnce = false;
    let finish = (): Promise<unknown> => Promise.resolve();
    const job: Job<number> = {
      keys: [bytes('{s}count')],
      loadsKeys: true,
      isExclusive: true,
      execute: async (keyspace) => {
        const page = await keyspace.scan({ prefix: bytes('{s}'), after: undefined, lengthMax: 9 });
        await finish();
        return page.keys.length;
      },
    };
    const count = served.shard.execute(job, new Call());
    await served.settle();
    finish = await lock(served.replica, store('{s}new', 'v'));
    served.group.atOnce = true;
    await served.group.applyWaiting();
    expect(await count).to.equal(1);
  });
});
