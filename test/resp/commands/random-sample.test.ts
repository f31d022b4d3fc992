import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import {
  sampleElements,
  type SampleSource,
} from '../../../src/resp/commands/support/random-sample.js';
import { nonYieldingMeter } from '../../../src/shard/values/work-meter.js';
import { ElementBudget } from '../../../src/shard/values/stored-elements.js';

describe('random sampling of a Redis collection (as in SRANDMEMBER)', () => {
  const all = ['a', 'b', 'c', 'd'];
  const generator = new Random(1);
  const random = (): number => generator.nextInt(2 ** 30) / 2 ** 30;
  const from = (elements: readonly string[]): SampleSource<string> => ({
    size: elements.length,
    byteLength: 2 * elements.length,
    pickElement: (chance) => elements[Math.floor(chance * elements.length)],
    listAll: () => elements,
    getName: (element) => Buffer.from(element),
  });
  const choose = (count: number, elements = all): Promise<readonly string[]> =>
    sampleElements(from(elements), count, { random, work: nonYieldingMeter });

  for (const count of [0, 1, 2, 3, 4, 5])
    it(`returns distinct, uniformly distributed elements for a count of ${count}`, async () => {
      const draws = 2000;
      const times = new Map(all.map((each) => [each, 0]));
      for (let draw = 0; draw < draws; draw++) {
        const chosen = await choose(count);
        expect(new Set(chosen)).to.have.property('size', Math.min(count, all.length));
        for (const each of chosen) times.set(each, (times.get(each) ?? 0) + 1);
      }
      const expected = (draws * Math.min(count, all.length)) / all.length;
      for (const found of times.values()) expect(found).to.be.closeTo(expected, 100);
    });

  it('returns exactly n uniformly distributed elements, repeats allowed, for a count of -n', async () => {
    const chosen = await choose(-400);
    expect(chosen).to.have.length(400);
    for (const each of all)
      expect(chosen.filter((other) => other === each).length).to.be.closeTo(100, 40);
    expect(await choose(-5, [])).to.deep.equal([]);
  });

  it('picks 1,000 of 5,000 elements without listing the whole collection', async () => {
    const many = Array.from({ length: 5000 }, (_, n) => `e${n}`);
    const all = (): never => expect.fail('all were read');
    const chosen = await sampleElements({ ...from(many), listAll: all }, 1000, {
      random,
      work: nonYieldingMeter,
    });
    expect(new Set(chosen)).to.have.property('size', 1000);
    expect(
      await sampleElements({ ...from(many), listAll: all }, -1000, {
        random,
        work: nonYieldingMeter,
      }),
    ).to.have.length(1000);
  });

  it('rejects a count that would exhaust memory', async () => {
    const error = await choose(-1_000_000).catch((reason: unknown) => reason);
    expect(String(error)).to.include('take more than 16777216 bytes');
  });
});

describe('a large random sample', () => {
  it('reads the collection in order if the read limit allows that, and picks otherwise', async () => {
    const all = Array.from({ length: 20_000 }, (_, n) => Buffer.from(String(n)));
    const countPicks = async (byteLength: number): Promise<number> => {
      let picks = 0;
      const source = {
        size: all.length,
        byteLength,
        listAll: () => all,
        pickElement: () => all[picks++],
        getName: (name: Buffer) => name,
      };
      const work = new ElementBudget(() => Promise.resolve());
      expect(await sampleElements(source, 2000, { random: () => 0.5, work })).to.have.length(2000);
      return picks;
    };
    expect([await countPicks(1e5), await countPicks(1e9)]).to.deep.equal([0, 2000]);
  });
});
