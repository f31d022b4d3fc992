import { expect } from 'chai';
import fc from 'fast-check';
import {
  prefixUpperBound,
  stateMachineKey,
  MemoryEngine,
  type Pair,
} from '../../../storage/index.js';
import {
  decodeCommand,
  encodeEnableJournalCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type { Write } from '../../../src/shard/apply/command.js';
import { cases } from '../../support/cases.js';
import { put, remove, write } from '../support/command-texts.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';
import { readAllPairs } from '../../support/engine-pairs.js';

const puts = (count: number): Write[] =>
  Array.from({ length: count }, (_, n) => write(put(`k${n}`, 'v')));

async function stored({ engine, prefix }: Replica, name: string): Promise<readonly Pair[]> {
  const start = stateMachineKey(prefix, name);
  return readAllPairs(engine, { start, end: prefixUpperBound(start) });
}

async function withJournal(): Promise<Replica> {
  const replica = Replica.fresh();
  await replica.apply([encodeEnableJournalCommand(1)]);
  return replica;
}

const anyWrite = fc
  .tuple(fc.nat(15), fc.nat(5))
  .map(([key, size]) => write(size === 0 ? remove(`k${key}`) : put(`k${key}`, 'v'.repeat(size))));
const anyCommand = fc
  .array(anyWrite, { minLength: 1, maxLength: 7 })
  .map((writes) => encodeWrites(writes, 1));
const anyBatches = fc.array(
  fc.tuple(
    fc.array(anyCommand, { minLength: 1, maxLength: 6 }),
    fc.constantFrom('nothing', 'restart', 'snapshot'),
  ),
  { minLength: 10, maxLength: 25 },
);

describe('the slot journal (which stores the state changes of many slots in one record)', () => {
  it('R41: yields the same slot states as without a journal, and the same bytes across batching, restarts and snapshots', () =>
    fc.assert(
      fc.asyncProperty(anyBatches, async (batches) => {
        const [plain, steady] = [Replica.fresh(), await withJournal()];
        let shaken = await withJournal();
        for (const [commands, then] of batches) {
          for (const command of commands) await steady.apply([command]);
          expect(await shaken.apply(commands)).to.deep.equal(await plain.apply(commands));
          if (then === 'restart') shaken = await Replica.load(shaken.engine);
          if (then === 'snapshot') shaken = await shaken.copyTo(new MemoryEngine(), 1);
          expect([...shaken.machine.servedSlots()]).to.deep.equal([...plain.machine.servedSlots()]);
          expect(await shaken.hash()).to.deep.equal(await steady.hash());
        }
      }),
      { numRuns: cases(30) },
    ));

  it('holds only 3 records after 20 multi-slot commands, with no record written per slot', async () => {
    const replica = await withJournal();
    for (let n = 0; n < 20; n++) await replica.write(puts(10));
    expect(await stored(replica, 'journal/')).to.have.length(3);
    expect(await stored(replica, 'slot/')).to.have.length(0);
  });

  it('D16: moves the state of idle slots into one record per slot, in a stable format', async () => {
    const replica = await withJournal();
    await replica.write(puts(10));
    for (let n = 0; n < 60; n++) await replica.write(puts(1));
    expect(await stored(replica, 'journal/')).to.have.length(3);
    expect(await stored(replica, 'slot/')).to.have.length(9);
    expect((await Replica.load(replica.engine)).change('k9')).to.equal(1);
    expect((await replica.hash()).hash).to.equal(
      '5b95d37b1f8e9e46893b6e191a628b8987789b928cd4c0e9b52837c59685079e',
    );
  });

  it('D16: is enabled by a log entry, after which older versions cannot open the shard', async () => {
    const replica = Replica.fresh();
    await replica.write(puts(10));
    expect(await stored(replica, 'journal/')).to.have.length(0);
    await replica.apply([encodeEnableJournalCommand(1), encodeWrites(puts(10), 1)]);
    expect(await stored(replica, 'journal/')).to.have.length(1);
    expect((await stored(replica, 'summary'))[0]?.value[0]).to.equal(3);
    expect((await Replica.load(replica.engine)).change('k9')).to.equal(2);
  });

  it('is enabled by a single proposal', async () => {
    const served = ServedShard.leading();
    for (let n = 0; n < 3; n++) await served.written(...puts(100));
    const kinds = served.group.proposed.map((bytes) => decodeCommand(bytes).kind);
    expect(kinds.filter((kind) => kind === 'journal')).to.have.length(1);
  });
});
