import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import type { ReserveReply } from '../../../src/shard/transactions/calls.js';
import { placeMsMax } from '../../../src/shard/transactions/participant/places.js';
import {
  idleWaitMsMax,
  reservationMsMax,
  reserveWaitMsMax,
  stuckLockMs,
  waitingRequestsMax,
} from '../../../src/shard/transactions/participant/reservations.js';
import { slotWaitMsMax } from '../../../src/shard/slot-waits/slot-turns.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, write } from '../support/command-texts.js';
import { ServedShard } from '../support/served-shard.js';
import { DirectRound, listValues, track, type Tracked } from './direct-round.js';

describe('reservations', () => {
  let served: ServedShard;
  const round = (coordinator: number, arrivedAtMs?: number): DirectRound =>
    new DirectRound(served.shard, coordinator, arrivedAtMs);
  const reserving = async (coordinator: number, ...keys: string[]): Promise<DirectRound> => {
    const each = round(coordinator);
    expect((await each.reserve(...keys)).kind).to.equal('granted');
    return each;
  };
  const isSlotOfA = (slot: Slot): boolean => slot === slotOf(bytes('a'));

  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('a', 'old')), write(put('b', 'old')));
  });

  it('lets a limited number of readers wait for a lock, and still reads other slots', async () => {
    await round(5).lock('a', 'new');
    const read = (key: string): Tracked<ReserveReply> =>
      track(served.shard.transactions.reserve({ claim: undefined, keys: [bytes(key)] }));
    const readers = Array.from({ length: waitingRequestsMax + 1 }, () => read('a'));
    const other = read('b');
    await served.settle();
    expect(readers.filter(({ isPending }) => isPending)).to.have.length(waitingRequestsMax);
    expect([readers.at(-1)?.value?.kind, other.value?.kind]).to.deep.equal(['busy', 'granted']);
  });

  it('grants free slots without a log entry, and leaves no timer behind', async () => {
    const { proposed } = served.group;
    const [entries, timers] = [proposed.length, served.clock.timersSet];
    const first = round(5);
    expect(listValues(await first.reserve('a', 'b', 'c'))).to.deep.equal(['old', 'old', undefined]);
    await first.finish('aborted');
    await served.pass(reservationMsMax);
    expect(proposed).to.have.length(entries);
    expect(served.clock.timersSet).to.be.at.most(timers);
  });

  it('lets an older round take a slot, and tells the younger one', async () => {
    const younger = await reserving(6, 'a', 'b');
    await reserving(5, 'a');
    expect(await served.written(write(put('b', 'free')))).to.have.property('results');
    expect(await younger.reserve()).to.deep.equal({ kind: 'wounded' });
    expect(await younger.prepare('a', 'new')).to.equal('wounded');
    expect(served.replica.machine.locks.size).to.equal(0);
  });

  it('lets a younger round go on if it loses a slot that it has not read yet', async () => {
    const holder = await reserving(4, 'b');
    const younger = track(round(6).reserve('a', 'b'));
    await served.settle();
    const older = await round(5).lock('a', 'new');
    await Promise.all([holder.finish('aborted'), older.finish()]);
    await served.settle();
    expect(listValues(younger.value)).to.deep.equal(['new', 'old']);
  });

  it('lets younger rounds wait, and serves the oldest of them first', async () => {
    const holder = await reserving(5, 'a');
    const [youngest, middle] = [track(round(7).reserve('a')), track(round(6).reserve('a'))];
    await served.settle();
    expect(middle.isPending).to.equal(true);
    await holder.finish('aborted');
    await served.settle();
    expect([middle.value?.kind, youngest.isPending]).to.deep.equal(['granted', true]);
  });

  it('breaks a tie by the shard id', async () => {
    const higher = round(6, 1);
    await higher.reserve('a');
    expect((await round(5, 1).reserve('a')).kind).to.equal('granted');
    expect((await higher.reserve()).kind).to.equal('wounded');
  });

  it('takes no slot from a round whose prepare is proposed', async () => {
    const younger = await reserving(6, 'a');
    served.group.atOnce = false;
    const vote = younger.prepare('a', 'new');
    const older = track(round(5).reserve('a'));
    await served.settle();
    served.group.atOnce = true;
    await served.group.applyWaiting();
    expect([await vote, older.isPending]).to.deep.equal(['valid', true]);
    await younger.finish();
    await served.settle();
    expect(listValues(older.value)).to.deep.equal(['new']);
  });

  it('names the occupied keys after 200 ms, and returns the other slots', async () => {
    await round(6).lock('b', 'new');
    const reply = track(round(5).reserve('a', 'b'));
    await served.settle();
    const waiting = served.write(write(put('a', 'new')));
    await served.pass(reserveWaitMsMax);
    expect(reply.value).to.deep.equal({ kind: 'occupied', keyIndexes: [1] });
    expect(waiting.answers).to.have.length(1);
  });

  /** Returns the reply to a new round of a coordinator, which waits for `a` as long as it may. */
  async function askForA(coordinator: number): Promise<ReserveReply | undefined> {
    const reply = track(round(coordinator).reserve('a'));
    await served.settle();
    await served.pass(reserveWaitMsMax);
    return reply.value;
  }

  it('D810: keeps a slot for a refused round until it prepares, but not from writes', async () => {
    const holder = await round(4).lock('a', 'new');
    await askForA(5);
    await holder.finish();
    await served.written(write(put('a', 'direct')));
    await (await reserving(5, 'a')).finish('aborted');
    expect((await askForA(6))?.kind).to.equal('occupied');
    await (await round(5).lock('a', 'mine')).finish();
    expect(listValues(await askForA(6))).to.deep.equal(['mine']);
  });

  it('D810: lets an older round pass a place, and a younger one once it has expired', async () => {
    const holder = await round(4).lock('a', 'new');
    await askForA(5);
    await holder.finish();
    await (await reserving(3, 'a')).finish('aborted');
    await served.pass(placeMsMax);
    await reserving(6, 'a');
  });

  it('D811: reports a lock that lasts, but not a slot that changes hands', async () => {
    for (let n = 0; n < 3; n++) {
      const holder = await round(4).lock('a', 'new');
      expect((await askForA(5))?.kind).to.equal('occupied');
      await served.pass(stuckLockMs / 2);
      await holder.finish();
    }
    await round(4).lock('a', 'new');
    await askForA(5);
    await served.pass(stuckLockMs);
    expect(await askForA(5)).to.deep.equal({ kind: 'busy', keyIndexes: [0], lockedBy: 4 });
  });

  it('waits longer for a write on a slow disk, but not forever', async () => {
    served.group.atOnce = false;
    served.write(write(put('a', 'slow')));
    const reply = track(round(5).reserve('a'));
    await served.settle();
    await served.pass(reserveWaitMsMax);
    expect(reply.isPending).to.equal(true);
    await served.pass(idleWaitMsMax);
    expect(reply.value?.kind).to.equal('busy');
  });

  it('lasts while it is renewed, and ends a second after the last call', async () => {
    const script = await reserving(5, 'a');
    const waiting = served.write(write(put('a', 'new')));
    for (let n = 0; n < 10; n++) {
      await served.pass(300);
      expect((await script.reserve()).kind).to.equal('granted');
    }
    expect(waiting.answers).to.have.length(0);
    await served.pass(reservationMsMax);
    expect(waiting.answer.error).to.equal(undefined);
    expect((await script.reserve()).kind).to.equal('wounded');
  });

  it('grants nothing to a call that arrives after its finish, or after the next round', async () => {
    const [finished, overtaken] = [round(5), round(6)];
    await finished.finish('aborted');
    await reserving(6, 'b');
    expect((await finished.reserve('a')).kind).to.equal('wounded');
    expect((await overtaken.reserve('a')).kind).to.equal('wounded');
    await served.written(write(put('a', 'free')));
  });

  it('ends a round whose finish is lost when the next one calls, but not the reverse', async () => {
    const first = await reserving(5, 'a');
    const second = await reserving(5, 'b');
    await served.written(write(put('a', 'free')));
    await first.finish('aborted');
    expect(await second.prepare('b', 'new')).to.equal('valid');
  });

  it('loses all reservations with the leadership', async () => {
    const holder = await reserving(5, 'a');
    const waiter = track(round(6).reserve('a'));
    await served.settle();
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    const refused = track(round(7).reserve('b'));
    await served.settle();
    expect([waiter.value?.kind, refused.error?.code]).to.deep.equal(['wounded', 'KV_NOT_LEADER']);
    served.group.lead();
    expect(await holder.prepare('a', 'new')).to.equal('wounded');
  });

  it('T9: refuses the prepares and reservations of excluded slots, but no write', async () => {
    const holder = await reserving(5, 'a');
    const exclusion = served.shard.reservations.exclude(isSlotOfA);
    await exclusion.whenFree;
    expect(await holder.prepare('a', 'new')).to.equal('wounded');
    const next = track(round(6).reserve('a'));
    await reserving(7, 'b');
    await served.written(write(put('a', 'direct')));
    expect(next.value?.kind).to.equal('occupied');
    exclusion.end();
    expect(listValues(await round(6).reserve('a'))).to.deep.equal(['direct']);
  });

  it('T9: makes an exclusion wait for a proposed prepare and then for its lock', async () => {
    const holder = await reserving(6, 'a');
    const vote = holder.prepare('a', 'new');
    const older = track(round(5).reserve('a'));
    const free = track(served.shard.reservations.exclude(() => true).whenFree);
    await vote;
    await served.settle();
    expect(free.isPending).to.equal(true);
    await holder.finish();
    await served.settle();
    expect([free.isPending, free.error, older.value?.kind]).to.deep.equal([
      false,
      undefined,
      'occupied',
    ]);
  });

  it('fails an exclusion with the coordinator of a lock that stays', async () => {
    await round(6).lock('a', 'new');
    const free = track(served.shard.reservations.exclude(isSlotOfA).whenFree);
    await served.pass(slotWaitMsMax);
    expect(free.error?.code).to.equal('KV_MOVING');
    expect(free.error?.message).to.include('shard 6');
  });

  itWithAllCases('refuses a prepare beyond 64 MiB of parts', async () => {
    const value = 'x'.repeat(33 * MiB);
    const [first, second] = [await reserving(5, 'a'), await reserving(6, 'b')];
    served.group.atOnce = false;
    track(first.prepare('a', value));
    const refused = track(second.prepare('b', value));
    await served.settle();
    expect(refused.error?.code).to.equal('KV_OVERLOADED');
  });
});
