/** Tests how the slots of a shard reach the floor of a forced recovery. */
import { expect } from 'chai';
import { encodeFloorCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { changeNumberGap } from '../../../src/slots/revision-floor.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { DrivenMigration } from '../../cluster/driven-migration.js';
import { bytes, put, write } from '../support/command-texts.js';
import { change, finish, prepare, readPart, store } from '../support/parts.js';
import { carryOf, pinAt, sayOfPin } from '../support/pinning.js';
import { Replica } from '../support/replica.js';
import { reportOf, TwoShards } from '../support/two-shards.js';

const floor = 1_799_416_800_123_000;
const raise = encodeFloorCommand(floor, 0);
const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}pinned'), isPrefix: false };

async function expectRevision(replica: Replica, key: string, revision: number): Promise<void> {
  expect((await replica.write([write(put(key, 'v'))]))[0], key).to.include({ revision });
}

describe('a revision floor', () => {
  it('D906: raises written slots, unwritten slots and pins', async () => {
    const replica = Replica.fresh();
    await replica.write([write(put('{a}1', 'v'))]);
    await pinAt(replica, pin, 1);
    await replica.apply([raise]);
    for (const key of ['{a}1', '{a}pinned', '{f}']) await expectRevision(replica, key, floor + 1);
  });

  it('D906: takes the gap if the revisions are ahead of the clock', async () => {
    const replica = Replica.fresh();
    await replica.apply([raise, encodeFloorCommand(floor - 1, 0)]);
    await expectRevision(replica, 'a', floor + changeNumberGap + 1);
  });

  for (const decision of ['committed', 'aborted'] as const)
    it(`D907: raises a locked slot once its round is ${decision}, also after a restart, and other slots at once`, async () => {
      const before = Replica.fresh();
      const part = await readPart(before, '{a}1', change(store('{a}1', 'v')));
      await before.apply([prepare(1, [part]), raise]);
      await expectRevision(before, '{b}1', floor + 1);
      const replica = await Replica.load(before.engine);
      await replica.apply([finish(1, decision)]);
      expect((await replica.get('{a}1'))?.revision).to.equal(
        decision === 'committed' ? 1 : undefined,
      );
      await expectRevision(replica, '{a}2', floor + 1);
    });

  it('D907: raises a pin that is being filled when it begins to serve', async () => {
    const replica = Replica.fresh();
    await sayOfPin(replica, { kind: 'pin', pin: pin.slot, id: 1, key: pin.key, isPrefix: false });
    await replica.apply([raise]);
    await expectRevision(replica, '{a}1', floor + 1);
    await sayOfPin(replica, await carryOf(pin, replica, replica.machine.slotState(pin.slot), 10));
    await sayOfPin(replica, { kind: 'pinned', pin: pin.slot, id: 1 });
    await expectRevision(replica, '{a}pinned', floor + 1);
  });

  it('D907: raises an imported slot when it begins to serve', async () => {
    const shards = new TwoShards([slotOf(bytes('a'))]);
    await shards.begin();
    await shards.target.apply([raise]);
    await shards.migrate();
    await expectRevision(shards.target, '{a}1', floor + 1);
  });

  it('D907: thaws a frozen slot, so that the handover of its old change number is ignored', async () => {
    const slot = slotOf(bytes('a'));
    const shards = new TwoShards([slot]);
    const { source } = shards;
    await shards.begin();
    await shards.say(source, 'indexedFreeze');
    const frozen = shards.stateAt(source);
    await source.apply([raise]);
    const freezeIndex = frozen.migration?.freezeIndex ?? 0;
    await shards.tell(source, 'indexedHandover', [{ ...reportOf(slot, frozen), freezeIndex }]);
    await expectRevision(source, '{a}1', floor + 1);
  });

  for (const ownership of ['exporting', 'frozen'] as const)
    it(`D907: lets a migration whose slot is ${ownership} finish at the floor`, async () => {
      const migration = new DrivenMigration();
      await migration.write(5, 10);
      let isRaised = false;
      migration.afterTarget = async () => {
        if (isRaised || migration.atSource !== SlotOwnership[ownership]) return;
        isRaised = true;
        await migration.two.source.apply([raise]);
      };
      migration.begin();
      await migration.until(() => migration.atTarget === SlotOwnership.owned);
      await migration.close();
      expect([migration.two.target.machine.keys, migration.checkedShards]).to.eql([5, []]);
      await expectRevision(migration.two.target, '{a}new', floor + 1);
    });
});
