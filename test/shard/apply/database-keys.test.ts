import { expect } from 'chai';
import { countDatabaseKeys } from '../../../src/shard/reads/database-keys.js';
import { toSlotOrPin } from '../../../src/slots/slot.js';
import { MemoryEngine, type EngineIterator, type IterateOptions } from '../../../storage/index.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, put, write } from '../support/command-texts.js';
import { pinAt } from '../support/pinning.js';
import { Replica } from '../support/replica.js';

class CountingEngine extends MemoryEngine {
  pairsRead = 0;

  override iterate(options: IterateOptions): EngineIterator {
    const pages = super.iterate(options);
    return {
      close: () => pages.close(),
      next: async () => {
        const page = await pages.next();
        this.pairsRead += page.length;
        return page;
      },
    };
  }
}

describe('the key count of a numbered database', () => {
  const fill = async (replica: Replica, inside: number, outside: number): Promise<void> => {
    const keys = [
      ...Array.from({ length: inside }, (_, n) => `{redis.db1}${n}`),
      ...Array.from({ length: outside }, (_, n) => `${n % 2 === 0 ? 'a' : '~'}{redis.db1}${n}`),
    ];
    await replica.write(keys.map((key) => write(put(key, 'v'))));
  };
  const count = async ({ machine }: Replica): Promise<unknown> =>
    (await countDatabaseKeys(machine, new ManualClock())).filter(({ keys }) => keys > 0);

  for (const [inside, outside] of [
    [3000, 5],
    [5, 3000],
    [300, 301],
  ] as const)
    it(`reads only the smaller group of ${inside} own keys and ${outside} others in its slot`, async () => {
      const engine = new CountingEngine();
      const replica = Replica.fresh(engine);
      await fill(replica, inside, outside);
      engine.pairsRead = 0;
      expect(await count(replica)).to.deep.equal([{ database: 1, keys: inside }]);
      expect(engine.pairsRead).to.be.below(2 * Math.min(inside, outside) + 600);
    });

  it('follows the database to its pin', async () => {
    const replica = Replica.fresh();
    await fill(replica, 7, 3);
    await pinAt(
      replica,
      { slot: toSlotOrPin(16_384), key: bytes('{redis.db1}'), isPrefix: true },
      1,
    );
    expect(await count(replica)).to.deep.equal([{ database: 1, keys: 7 }]);
  });
});
