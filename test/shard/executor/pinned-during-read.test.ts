/** A pin moves a collection's records in several log entries, between which a slow read can take its snapshot. */
import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import type { PinStep } from '../../../src/shard/migration/pin-step.js';
import { slotCount, slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { bytes } from '../support/command-texts.js';
import { carryOf, pinAt } from '../support/pinning.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';
import { buildTestJob } from '../../resp/support/test-job.js';

const key = bytes('{s}hash');
const pin = { slot: toSlotOrPin(slotCount), key, isPrefix: false };
const ends = { pin: pin.slot, hashSlot: slotOf(key) };
const setAllFields = `hset {s}hash ${Array.from({ length: 200 }, (_, n) => `f${n} v`).join(' ')}`;

const moves: readonly (readonly [first: PinStep, last: PinStep])[] = [
  [
    { kind: 'pin', pin: pin.slot, id: 1, key, isPrefix: false },
    { kind: 'pinned', pin: pin.slot, id: 1 },
  ],
  [
    { kind: 'unpin', ...ends },
    { kind: 'unpinned', ...ends },
  ],
];

describe('a job whose snapshot has only some records of a collection', () => {
  for (const [first, last] of moves)
    it(`D525: runs again if the key is ${last.kind} before its commit`, async () => {
      const served = ServedShard.leading();
      const { shard, replica } = served;
      const { machine, engine } = replica;
      await run(served, setAllFields);
      if (first.kind === 'unpin') await pinAt(replica, pin, 1);
      const moveSomeRecords = async (): Promise<unknown> =>
        shard.proposePinStep(await carryOf(pin, replica, machine.slotState(pin.slot), 10));
      const getMany = engine.getManyWithinBytes.bind(engine);
      engine.getManyWithinBytes = async (...args) => {
        engine.getManyWithinBytes = getMany;
        await shard.proposePinStep(first);
        await moveSomeRecords();
        return getMany(...args);
      };
      const commands = [setAllFields.split(' ').map((word) => Buffer.from(word))];
      const { job } = buildTestJob({ commands, version: 2 });
      let runs = 0;
      const execute: typeof job.execute = async (keyspace) => {
        const replies = await job.execute(keyspace);
        if (++runs > 1) return replies;
        while (machine.slotState(pin.slot).migration?.copied === false) await moveSomeRecords();
        await shard.proposePinStep(last);
        return replies;
      };
      await shard.execute({ ...job, execute }, new Call());
      expect(await run(served, 'hlen {s}hash')).to.equal(':200');
      expect(runs).to.equal(2);
    });
});
