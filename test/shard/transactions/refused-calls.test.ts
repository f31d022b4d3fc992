/** Tests that a participant never confirms a call that it could not carry out. */
import { expect } from 'chai';
import type { StageStep } from '../../../src/shard/apply/transactions/stage.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../support/command-texts.js';
import { change, store } from '../support/parts.js';
import { ServedShard } from '../support/served-shard.js';
import { DirectRound, track } from './direct-round.js';

describe('a participant that cannot carry out a call', () => {
  let served: ServedShard;
  let round: DirectRound;
  beforeEach(async () => {
    served = ServedShard.leading();
    await served.written(write(put('a', 'old')));
    round = new DirectRound(served.shard, 5);
    await round.reserve('a');
  });

  const version = { slot: slotOf(bytes('a')), change: 1 };
  const stage = (number: number, step: StageStep): Promise<unknown> =>
    served.shard.transactions.stage({ round: round.id, number, step });
  const stageLock = (): Promise<unknown> =>
    stage(0, { kind: 'lock', slots: [{ ...version, lastPin: 0 }], footprint: [] });
  const stagePiece = (): Promise<unknown> => {
    const parts = [{ ...version, readSet: [], changes: [change(store('a', 'new'))] }];
    return stage(1, { kind: 'piece', isLast: true, piece: { parts, keptCollections: [] } });
  };
  const prepare = (): Promise<unknown> => round.prepare('a', 'new');
  const finish = (): Promise<unknown> => round.finish();

  /** Each list ends with the call that fails. */
  const callSequences = {
    'a prepare': [prepare],
    'a finish': [prepare, finish],
    'the lock of a staged round': [stageLock],
    'a piece': [stageLock, stagePiece],
    'the finish of a piece': [stageLock, stagePiece, finish],
  };
  for (const [name, calls] of Object.entries(callSequences))
    it(`reports an unknown outcome if it is deposed during ${name}`, async () => {
      for (const call of calls.slice(0, -1)) await call();
      const before = await served.replica.hash();
      served.group.atOnce = false;
      const tracked = calls.slice(-1).map((call) => track(call()));
      await served.until('the proposal', () => served.group.waiting.length > 0);
      served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
      await served.settle();
      expect(tracked[0]?.error).to.include({ outcome: 'unknown' });
      expect(await served.replica.hash()).to.deep.equal(before);
    });

  it('takes no new lock while its group is backlogged, and takes it afterwards', async () => {
    const { length } = served.group.proposed;
    served.group.isBacklogged = true;
    const probe = (): Promise<unknown> =>
      served.shard.transactions.probe({ key: bytes('a'), round: undefined });
    for (const call of [prepare, stageLock, probe])
      expect(await call().catch((error: unknown) => error)).to.include({
        code: 'KV_OVERLOADED',
        outcome: 'notApplied',
      });
    expect(served.group.proposed).to.have.length(length);
    served.group.isBacklogged = false;
    expect(await prepare()).to.equal('valid');
  });

  it('T6: does not confirm the finish of an unknown round without a read index', async () => {
    served.group.readsAtOnce = false;
    const tracked = track(finish());
    await served.until('the read', () => served.group.waitingReads.length > 0);
    served.group.releaseReads('notLeader');
    await served.settle();
    expect(tracked.error).to.include({ code: 'KV_UNAVAILABLE' });
  });
});
