import { expect } from 'chai';
import { groupId, replicaId } from '../../../raft/index.js';
import { MemoryEngine, replicaPrefix } from '../../../storage/index.js';
import { slot, slotOf } from '../../../src/slots/slot.js';
import { encodeBootstrap, encodeWrites } from '../../../src/shard/apply/codecs/command-codec.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { bytes, put, write } from '../support/command-texts.js';
import { entryOf } from '../support/replica.js';

const everything = [{ first: 0, last: 16_383 }];
const withoutA = [
  { first: 0, last: slotOf(bytes('a')) - 1 },
  { first: slotOf(bytes('a')) + 1, last: 16_383 },
];

async function machineOn(engine: MemoryEngine): Promise<ShardMachine> {
  const machine = new ShardMachine(engine, replicaPrefix(groupId(4), replicaId(2)));
  await machine.load();
  return machine;
}

/** Applies commands as one batch, and returns the result of each write. */
async function apply(
  machine: ShardMachine,
  engine: MemoryEngine,
  commands: readonly Uint8Array[],
): Promise<readonly string[]> {
  const batch = engine.batch();
  const entries = commands.map((data, n) => entryOf(data, n + 1));
  const { results } = await machine.apply(entries, batch);
  await engine.write(batch, { sync: false });
  machine.onWritten();
  return results.flatMap((result) =>
    result.results.map((each) => (each.kind === 'refused' ? each.refusal : each.kind)),
  );
}

const putA = encodeWrites([write(put('a', '1'))], 1000);
const putB = encodeWrites([write(put('b', '1'))], 1000);

describe('the bootstrap command of a shard', () => {
  it('is required before the shard owns slots or accepts writes', async () => {
    const engine = new MemoryEngine();
    const machine = await machineOn(engine);
    expect(machine.isInitialized).to.equal(false);
    expect(machine.ownedSlots).to.equal(0);
    expect(await apply(machine, engine, [putA])).to.deep.equal(['wrongShard']);
  });

  it('gives the shard its slots at epoch 1, effective within the same batch', async () => {
    const engine = new MemoryEngine();
    const machine = await machineOn(engine);
    const results = await apply(machine, engine, [encodeBootstrap(withoutA, 1000), putA, putB]);
    expect(results).to.deep.equal(['wrongShard', 'put']);
    expect(machine.ownedSlots).to.equal(16_383);
    expect(machine.slotState(slotOf(bytes('b')))).to.include({
      ownership: SlotOwnership.owned,
      epoch: 1,
    });
    expect(machine.slotState(slotOf(bytes('a'))).ownership).to.equal(SlotOwnership.absent);
  });

  it('D30: takes effect only once, even across restarts', async () => {
    const engine = new MemoryEngine();
    const machine = await machineOn(engine);
    await apply(machine, engine, [encodeBootstrap(withoutA, 1000)]);
    await apply(machine, engine, [encodeBootstrap(everything, 1000)]);
    const again = await machineOn(engine);
    for (const each of [machine, again]) {
      expect(each.isInitialized).to.equal(true);
      expect(each.ownedSlots).to.equal(16_383);
    }
    expect(await apply(again, engine, [putA, putB])).to.deep.equal(['wrongShard', 'put']);
  });

  it('may leave a shard without slots, to be filled by migrations', async () => {
    const engine = new MemoryEngine();
    const machine = await machineOn(engine);
    await apply(machine, engine, [encodeBootstrap([], 1000)]);
    const again = await machineOn(engine);
    expect(again.isInitialized).to.equal(true);
    expect(again.ownedSlots).to.equal(0);
    expect(again.slotState(slot(0)).epoch).to.equal(0);
  });
});
