import { expect } from 'chai';
import type { BigKeysReply, BigKeysRequest } from '../../../proto/messages.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { readBigKeysPage } from '../../../src/shard/reads/big-keys.js';
import { slotCount } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';
import { DamagedShard, words } from '../checking/damaged-shard.js';

/** A second passes whenever this clock is read, so each page ends after its first engine read. */
class HurriedClock extends ManualClock {
  yields = 0;

  override monotonicMs(): number {
    this.stall(1000);
    return super.monotonicMs();
  }

  override atEndOfTick(run: () => void): void {
    this.yields++;
    super.atEndOfTick(run);
  }
}

const allSlots = Array.from({ length: slotCount }, (_, slot) => slot);
const listNames = ({ keys }: BigKeysReply): string[] => keys.map(({ key }) => key.toString());

describe("the search for a replica's big keys", () => {
  let shard: DamagedShard;

  function readPage(
    fields: Partial<BigKeysRequest>,
    { clock = new ManualClock(), laterMs = 0 } = {},
  ): Promise<BigKeysReply> {
    const { machine } = shard.served.replica;
    const start = { slots: allSlots, resumeSlot: 0, resumeKey: noBytes, bytesMin: 0 };
    return readBigKeysPage(
      { machine, clock, logTimeMs: machine.logTimeMs + laterMs },
      { ...start, shardId: 1, limit: 100, prefixes: [noBytes], ...fields },
    );
  }

  beforeEach(async () => {
    shard = await DamagedShard.open();
  });
  afterEach(() => shard.close());

  for (const count of [3, 600])
    it(`reports the type, elements and size of collections with ${count} elements`, async () => {
      const member = (n: number): string => String(n).padStart(100, 'x');
      await shard.run(`HSET hash ${words(count, (n) => `${n} ${member(n)}`)}`);
      await shard.run(`RPUSH list ${words(count, member)}`);
      await shard.run(`SADD set ${words(count, member)}`);
      await shard.run(`ZADD zset ${words(count, (n) => `${n} ${member(n)}`)}`);
      await shard.run(...Array.from({ length: count }, (_, n) => `XADD stream * f ${member(n)}`));
      await shard.run('XGROUP CREATE stream group 0');
      const { keys } = await readPage({});
      expect(keys).to.have.length(5);
      for (const { key, type, elements, bytes } of keys) {
        expect([type, elements]).to.deep.equal([key.toString(), count]);
        expect(bytes, type).to.be.within(100 * count, 170 * count);
      }
    });

  it('measures strings in chunks, and counts only the stored part of a sparse one', async () => {
    await shard.run(...Array.from({ length: 200 }, () => `APPEND long ${'x'.repeat(10_000)}`));
    expect((await shard.readValue('long')).isExpanded).to.equal(true);
    await shard.run('SETBIT sparse 40000000 1');
    await shard.run('SET short abc');
    const page = await readPage({});
    expect(listNames(page)).to.deep.equal(['long', 'sparse', 'short']);
    expect(page.keys[0]).to.include({ type: 'string', bytes: 2e6, elements: 1 });
    expect(page.keys[1]?.bytes).to.be.at.most(8192);
  });

  it('leaves out keys that have expired but are still stored', async () => {
    await shard.run('SET brief value EX 60', 'SET lasting v');
    expect(listNames(await readPage({}))).to.deep.equal(['brief', 'lasting']);
    expect(listNames(await readPage({}, { laterMs: 61_000 }))).to.deep.equal(['lasting']);
  });

  it('reads no slot that is too small, and finishes no slot that it does not serve', async () => {
    await shard.run(`MSET ${words(50, (n) => `key${n} ${'x'.repeat(200 * n)}`)}`);
    const page = await readPage({ limit: 2, slots: [...allSlots, slotCount] });
    expect(listNames(page)).to.deep.equal(['key50', 'key49']);
    expect([page.keysRead, page.finishedSlots.length]).to.deep.equal([2, slotCount]);
  });

  it('D660: yields within a large slot, and resumes only at keys with a requested prefix', async () => {
    for (const group of 'abcd')
      await shard.run(`MSET ${words(600, (n) => `{t}${group}${n} ${n === 99 ? 'large' : 'x'}`)}`);
    const clock = new HurriedClock();
    const prefixes = [Buffer.from('{t}c'), Buffer.from('{t}a')];
    const found: string[] = [];
    let page: BigKeysReply | undefined;
    do {
      const { resumeSlot = 0, resumeKey = noBytes } = page ?? {};
      page = await readPage({ prefixes, bytesMin: 2, resumeSlot, resumeKey }, { clock });
      found.push(...listNames(page));
      expect(page.keysRead).to.be.at.most(256);
      expect(page.resumeKey.toString()).to.match(/^(\{t\}[ac]|$)/);
    } while (page.resumeKey.length > 0);
    expect(found).to.deep.equal(['{t}a99', '{t}c99']);
    expect(clock.yields).to.equal(6);
  });
});
