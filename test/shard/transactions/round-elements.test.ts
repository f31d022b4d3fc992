import { expect } from 'chai';
import type { SlotSnapshot } from '../../../src/shard/transactions/job.js';
import { RoundElements } from '../../../src/shard/transactions/redis/round-elements.js';
import { collectionIdBytes, encodeElement } from '../../../src/shard/values/element-codec.js';
import { ElementBudget } from '../../../src/shard/values/stored-elements.js';

type Query =
  | { readonly kind: 'record'; readonly key: Buffer }
  | { readonly kind: 'page'; readonly range: { start: Buffer; lengthMax: number } };

const lookups = 4000;
const collectionId = Buffer.alloc(collectionIdBytes, 1);
const toId = (n: number): Buffer => Buffer.from(String(n).padStart(4, '0'));
/** Only the even ids exist, and each is its own content. */
const pairs = Array.from({ length: lookups / 2 }, (_, n) => ({
  key: Buffer.concat([collectionId, toId(2 * n)]),
  value: encodeElement({ type: 'hash', change: 1, content: toId(2 * n) }),
}));
const records = new Map(pairs.map(({ key, value }) => [key.toString(), value]));

/** Looks up all ids one by one, checks their contents, and returns the number of calls. */
async function countCalls(isWriting: boolean): Promise<number> {
  let calls = 0;
  const query = (asked: Query): Promise<unknown> => {
    calls++;
    if (asked.kind === 'record')
      return Promise.resolve({ record: records.get(asked.key.toString()) });
    const { start, lengthMax } = asked.range;
    return Promise.resolve({
      pairs: pairs.filter(({ key }) => key.compare(start) >= 0).slice(0, lengthMax),
    });
  };
  const budget = new ElementBudget(() => Promise.resolve());
  if (isWriting) budget.raiseReadLimit();
  const slot = { query } as unknown as SlotSnapshot;
  const elements = new RoundElements(collectionId, { slot, budget, elementBytes: 4 });
  for (let n = lookups - 1; n >= 0; n--) {
    await elements.prepareGet(() => toId(n));
    expect(elements.get(toId(n))).to.deep.equal(n % 2 === 0 ? toId(n) : undefined);
  }
  return calls;
}

describe('many single lookups in a collection of another shard', () => {
  it('make a job that writes read ahead', async () => {
    expect(await countCalls(true)).to.be.below(1100);
  });

  it('never spend the read limit of a read-only job on other elements', async () => {
    expect(await countCalls(false)).to.equal(lookups);
  });
});
