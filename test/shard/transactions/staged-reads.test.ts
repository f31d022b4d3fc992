import { expect } from 'chai';
import { isPieceCommand } from '../../../src/shard/apply/codecs/command-header.js';
import {
  encodeFinishPieceCommand,
  encodeStageCommand,
} from '../../../src/shard/apply/transactions/commands.js';
import { hashFootprintKey } from '../../../src/shard/apply/transactions/footprint.js';
import { firstHeavyCounter } from '../../../src/shard/apply/transactions/part.js';
import type { StageStep } from '../../../src/shard/apply/transactions/stage.js';
import { isSlotInUse } from '../../../src/shard/base/shard-errors.js';
import { toEmptyStepArgs } from '../../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { shardWaitMsMax } from '../../../src/shard/reads/read-gate.js';
import { drainWaitMsMax } from '../../../src/shard/transactions/participant/fences.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { slotOf } from '../../../src/slots/slot.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { buildPart, createRound, lock, store } from '../support/planted-locks.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';
import { DirectRound, track } from './direct-round.js';

const slot = slotOf(bytes('a'));
const keys = ['{a}1', '{a}2'];
const range = prefixInterval(bytes(''));

describe('a shard between two pieces of a staged round', () => {
  let served: ServedShard;
  beforeEach(async () => {
    served = ServedShard.leading();
    // The leader would apply the remaining pieces by itself, but here the test decides when.
    const propose = served.group.propose.bind(served.group);
    served.group.propose = (command, done) => {
      if (!isPieceCommand(command)) propose(command, done);
    };
    await served.written(write(put('a', 'old')));
  });

  /** Stages one piece for each key, applies the first, and returns a function that applies the second. */
  async function applyHalf(): Promise<() => Promise<unknown>> {
    const { replica } = served;
    const { machine } = replica;
    const round = { ...createRound(), counter: firstHeavyCounter };
    const steps: StageStep[] = [
      {
        kind: 'lock',
        slots: [{ slot, ...machine.slotState(slot) }],
        footprint: keys.map(bytes).map(hashFootprintKey),
      },
      ...keys.map((key, n): StageStep => {
        const piece = { parts: [buildPart(machine, store(key, 'new'))], keptCollections: [] };
        return { kind: 'piece', piece, isLast: n === 1 };
      }),
    ];
    for (const [number, step] of steps.entries())
      await replica.apply([encodeStageCommand({ round, number, step }, machine.logTimeMs)]);
    const applyPiece = (): Promise<unknown> =>
      replica.apply([
        encodeFinishPieceCommand({ round, decision: 'committed' }, machine.logTimeMs),
      ]);
    await applyPiece();
    expect(machine.locks.get(slot)?.isFinishing).to.equal(true);
    return applyPiece;
  }

  it('D290: answers reads of other keys, and lets scans and reads of its keys wait', async () => {
    const finish = await applyHalf();
    const [get, scan] = [served.read(keys), served.scan({ slot })];
    const job = run(served, `EXISTS ${keys.join(' ')}`);
    expect(await served.values(['a'])).to.deep.equal(['old']);
    await finish();
    await served.settle();
    expect(get.result.values.map((kv) => kv && text(kv.value))).to.deep.equal(['new', 'new']);
    expect(scan.result.kvs).to.have.length(3);
    expect(await job).to.equal(':2');
  });

  it('D294: makes a view and a count start again that began before the lock', async () => {
    const { shard } = served;
    const finishEarlier = await lock(served.replica, store('b', 'new'));
    const failures = [errorOf(shard.views.open({ range })), errorOf(shard.countKeys())];
    await served.settle();
    const finish = await applyHalf();
    await finishEarlier('aborted');
    expect((await Promise.all(failures)).map(isSlotInUse)).to.deep.equal([true, true]);
    (await shard.views.open({ range: prefixInterval(bytes('{b}')) })).close();
    const [opening, counting] = [shard.views.open({ range }), shard.countKeys()];
    await served.settle();
    await finish();
    expect((await (await opening).read(1000)).kvs).to.have.length(3);
    expect((await counting).keys).to.equal(3);
  });

  it('tells INFO at once, and a view after a while, that the round is alive', async () => {
    await applyHalf();
    const failure = errorOf(served.shard.views.open({ range }));
    await served.settle();
    expect(isSlotInUse(await errorOf(served.shard.countKeys(true)))).to.equal(true);
    await served.pass(shardWaitMsMax - 1);
    await served.pass(1);
    expect(isSlotInUse(await failure)).to.equal(true);
  });

  it('D295: marks the entries of the pieces for watchers', async () => {
    const seen: unknown[] = [];
    served.shard.history.observe((entries) => {
      for (const { events } of entries)
        seen.push(events.map((each) => (each.kind === 'piece' ? each.isLast : each.kind)));
    });
    await (
      await applyHalf()
    )();
    expect(seen).to.deep.equal([
      ['put', false],
      ['put', true],
    ]);
  });

  it('T2: removes an expired key of the slot only after the last piece', async () => {
    await served.written(write(put('a', 'old', { ttlMs: 100 })));
    const finish = await applyHalf();
    const { change } = served.shard.slotState(slot);
    await served.pass(1000);
    expect(await run(served, 'EXISTS a')).to.equal(':0');
    expect(served.shard.slotState(slot).change).to.equal(change);
    await finish();
    await served.pass(1000);
    expect(served.shard.keys).to.equal(keys.length);
  });

  it('D293: lets a backup and a freeze wait for many seconds, while small transactions go on', async () => {
    const { shard } = served;
    const step = { id: 1, peer: 3, slots: toEmptyStepArgs([slot, slotOf(bytes('b'))]) };
    await shard.proposeMigrationStep({ kind: 'exportBegin', ...step });
    const finish = await applyHalf();
    const freeze = track(shard.proposeMigrationStep({ kind: 'freeze', ...step }));
    for (let second = 0; second < 10; second++) {
      const { locks } = served.replica.machine;
      for (const { round } of locks.rounds()) locks.noteProgress(round, served.clock.monotonicMs());
      const drained = shard.drainForBackup();
      await served.settle();
      await served.pass(drainWaitMsMax);
      expect(await drained).to.equal(false);
    }
    expect((await new DirectRound(shard, 5).reserve('b')).kind).to.equal('granted');
    await finish();
    expect(await shard.drainForBackup()).to.equal(true);
    await served.until('the freeze', () => !freeze.isPending);
    expect(shard.slotState(slot).ownership).to.equal(SlotOwnership.frozen);
  });
});
