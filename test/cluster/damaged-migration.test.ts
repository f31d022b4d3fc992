import { expect } from 'chai';
import { nodeId } from '../../raft/index.js';
import { SlotOwnership } from '../../src/shard/migration/slot-state.js';
import { put } from '../shard/support/command-texts.js';
import { Replica } from '../shard/support/replica.js';
import { EmptyShard } from '../shard/support/two-shards.js';
import { away, DrivenMigration } from './driven-migration.js';

describe('a migration whose source has a damaged replica', () => {
  let migration: DrivenMigration;
  let leader: Replica;
  let follower: Replica;

  beforeEach(async () => {
    migration = new DrivenMigration();
    leader = migration.two.source;
    await migration.write(3, 10);
    follower = await migration.addFollower(2);
    await migration.addFollower(3);
  });
  afterEach(() => migration.close());

  const listCommands = (): readonly string[] => migration.told.map(({ kind }) => kind);

  /** Returns the slot's ownership on nodes 1 to 3, once all have applied the same log. */
  async function listOwnerships(): Promise<readonly SlotOwnership[]> {
    const replicas = [leader, await migration.catchUp(2), await migration.catchUp(3)];
    return replicas.map((replica) => migration.two.stateAt(replica).ownership);
  }

  async function run(): Promise<void> {
    migration.begin();
    await migration.until(() => migration.ended);
  }

  /** Leaves the source frozen and the target sealed, with the steps that an earlier release has logged. */
  async function seal(): Promise<void> {
    const { two } = migration;
    await two.begin();
    await two.copyAll();
    await two.freeze(2000);
    await two.seal();
  }

  const damages: Readonly<Record<string, (replica: Replica) => Promise<void>>> = {
    'a wrong value that a client has overwritten': async (replica) => {
      await replica.damage('{a}0', 'wrong');
      await migration.write(1, 20);
    },
    'a lost record that a client has written again': async (replica) => {
      await replica.damage('{a}0');
      await migration.write(1, 20);
    },
    'a lost record that has let a conditional write succeed': async (replica) => {
      await replica.damage('{a}0');
      await leader.one({
        operation: put('{a}0', 'new', { condition: { kind: 'absent' } }),
        session: undefined,
      });
    },
  };

  for (const [name, damage] of Object.entries(damages)) {
    it(`D752: fails on all replicas alike, if the leader has ${name}`, async () => {
      await damage(leader);
      await run();
      expect(await listOwnerships()).to.deep.equal(Array(3).fill(SlotOwnership.owned));
      expect(migration.atTarget).to.equal(SlotOwnership.absent);
      expect(listCommands()).to.deep.equal(['failMigration', 'endMigration']);
      expect(migration.told[0])
        .to.have.property('reason')
        .that.includes(`slot ${migration.slot} differs from the original`);
      expect(migration.checkedShards).to.deep.equal([1, 2]);
    });

    it(`D750: succeeds on all replicas alike, if a follower has ${name}`, async () => {
      await damage(follower);
      await run();
      expect(await listOwnerships()).to.deep.equal(Array(3).fill(SlotOwnership.absent));
      expect(listCommands()).to.deep.equal(['moveSlots']);
      expect(follower.mismatchedSlots).to.deep.equal([migration.slot]);
      expect(migration.followers.get(nodeId(3))?.mismatchedSlots).to.deep.equal([]);
      // If that follower had become the leader, it would have activated the slot with this number.
      const { two } = migration;
      expect(two.stateAt(follower).change).to.equal(two.stateAt(two.target).change);
    });
  }

  it('D752: fails and requests checks if the copy has a change that this leader has not made', async () => {
    const { two, slot } = migration;
    await two.begin();
    await two.copyAll();
    await two.chunk([{ slot, progress: { kind: 'changes', after: 3, through: 4 }, records: [] }]);
    await run();
    expect(listCommands()).to.deep.equal(['failMigration', 'endMigration']);
    expect(migration.checkedShards).to.deep.equal([1, 2]);
  });

  it('activates a replica of the target whose totals differ from those of the source, which reports that', async () => {
    const { target } = migration.two;
    await run();
    expect(target.mismatchedSlots).to.deep.equal([]);
    const replica = Replica.fresh(undefined, 2, (...at) => new EmptyShard(...at));
    await replica.apply(target.applied.slice(0, -1));
    const state = replica.machine.slotState(migration.slot);
    await replica.setSlotState(migration.slot, { ...state, checksum: state.checksum + 1 });
    await replica.apply(target.applied.slice(-1));
    expect(migration.two.stateAt(replica).ownership).to.equal(SlotOwnership.owned);
    expect(replica.mismatchedSlots).to.deep.equal([migration.slot]);
  });

  it('D750: repeats a freeze from before the upgrade, so that a damaged follower obeys the handover', async () => {
    await follower.damage('{a}0', 'wrong');
    await migration.write(1, 20);
    await seal();
    await run();
    expect(await listOwnerships()).to.deep.equal(Array(3).fill(SlotOwnership.absent));
    expect(migration.atTarget).to.equal(SlotOwnership.owned);
  });

  it('D753: keeps the sealed copy if the handover of an earlier release has taken effect only on the followers', async () => {
    await leader.damage('{a}0', 'wrong');
    await migration.write(1, 20);
    await seal();
    await migration.two.handover();
    migration.begin();
    await migration.pass(10_000);
    const { owned, handedOver } = SlotOwnership;
    expect(await listOwnerships()).to.deep.equal([owned, handedOver, handedOver]);
    expect(migration.atTarget).to.equal(SlotOwnership.ready);
    expect(migration.checkedShards).to.deep.equal([1]);
    expect(migration.driver.stats.stallReason).to.include('run quorate shard repair 1');
    expect(listCommands()).to.deep.equal(['failMigration']);
  });

  it('D753: asks every voter, so that a new leader which has handed the slot over is not skipped', async () => {
    await seal();
    migration.followerErrors.set(nodeId(1), away('node 1'));
    migration.change({ goal: 'drop', canFail: false });
    migration.begin();
    await migration.pass(3000);
    expect(migration.atTarget).to.equal(SlotOwnership.ready);
  });

  it('D753: serves the slot but keeps the sealed copy while a voter does not answer, until it is replaced', async () => {
    await seal();
    migration.followerErrors.set(nodeId(3), away('node 3'));
    migration.change({ goal: 'drop', canFail: false });
    migration.begin();
    await migration.pass(5000);
    expect(migration.atSource).to.equal(SlotOwnership.owned);
    expect(migration.atTarget).to.equal(SlotOwnership.ready);
    expect(migration.driver.stats.stallReason).to.include('node 3 does not answer');
    await migration.addFollower(4);
    migration.followers.delete(nodeId(3));
    await migration.until(() => migration.ended);
    expect(migration.atTarget).to.equal(SlotOwnership.absent);
    expect(listCommands()).to.deep.equal(['endMigration']);
    expect(migration.checkedShards).to.deep.equal([]);
  });

  it('deletes a copy that was never sealed without waiting for a lost voter', async () => {
    await migration.two.begin();
    await migration.two.copyAll();
    migration.followerErrors.set(nodeId(3), away('node 3'));
    migration.change({ goal: 'drop', canFail: false });
    await run();
    expect(migration.atTarget).to.equal(SlotOwnership.absent);
    expect(listCommands()).to.deep.equal(['endMigration']);
  });
});
