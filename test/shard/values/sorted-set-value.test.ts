import { expect } from 'chai';
import fc from 'fast-check';
import type { RangeBound, ScoredMember, Selection } from '../../../src/shard/values/score-order.js';
import { SortedSetValue } from '../../../src/shard/values/sorted-set-value.js';
import { StoredCollection } from './stored-collection.js';
import { cases } from '../../support/cases.js';

const scores = fc.constantFrom(-Infinity, -1.5, -0, 0, 0.1, 2, Infinity);
/** About 80 member names, enough to fill several pages. */
const members = fc
  .string({ maxLength: 3, unit: fc.constantFrom('a', 'b', '\0', '\xff') })
  // Names that start with b exceed the length of a stored bound, and differ only after it.
  .map((name) => Buffer.from(name.replace(/^b/, 'b'.repeat(130)), 'latin1'));
const cuts = fc.record(
  { score: scores, member: members, isAfter: fc.boolean() },
  { requiredKeys: ['score', 'isAfter'] },
);
const selections = fc.record(
  { from: cuts, to: cuts, isReversed: fc.boolean(), offset: fc.nat(20), count: fc.nat(20) },
  { requiredKeys: [] },
);
const steps = fc.array(
  fc.oneof(
    { weight: 20, arbitrary: fc.record({ member: members, score: scores }) },
    { weight: 5, arbitrary: fc.record({ removed: members }) },
    { weight: 2, arbitrary: fc.record({ taken: selections }) },
    { weight: 2, arbitrary: fc.constant('store' as const) },
  ),
  { maxLength: 150 },
);

/** Orders by score, then by member. Note that Infinity minus Infinity is NaN. */
const compare = (left: ScoredMember, right: ScoredMember): number =>
  Math.sign(left.score - right.score) || Buffer.compare(left.member, right.member);

function isAfter(cut: RangeBound, each: ScoredMember): boolean {
  const order = compare(each, { member: each.member, ...cut });
  return order === 0 ? cut.isAfter : order < 0;
}

/** Selects members from the model with a naive algorithm. */
function select(model: ReadonlyMap<string, number>, selection: Selection): readonly ScoredMember[] {
  const { from, to, isReversed = false, offset = 0, count = Infinity } = selection;
  const found = [...model]
    .map(([name, score]) => ({ member: Buffer.from(name, 'latin1'), score }))
    .filter((each) => from === undefined || !isAfter(from, each))
    .filter((each) => to === undefined || isAfter(to, each))
    .sort(compare);
  return (isReversed ? found.reverse() : found).slice(offset, offset + count);
}

type Step = { member: Buffer; score: number } | { removed: Buffer } | { taken: Selection };

/** Applies a step to the sorted set and to the model, and compares their results. */
async function change(set: SortedSetValue, model: Map<string, number>, step: Step): Promise<void> {
  const { changes } = set;
  const before = new Map(model);
  if ('taken' in step) {
    const expected = select(model, step.taken);
    expect(await set.removeRange(step.taken)).to.deep.equal(expected);
    for (const { member } of expected) model.delete(member.toString('latin1'));
  } else if ('removed' in step)
    expect(await set.delete(step.removed)).to.equal(model.delete(step.removed.toString('latin1')));
  else {
    await set.set(step.member, step.score);
    model.set(step.member.toString('latin1'), step.score + 0);
  }
  const isSame = before.size === model.size && [...model].every(([n, s]) => before.get(n) === s);
  expect(set.changes > changes).to.equal(!isSame);
}

async function expectSame(
  set: SortedSetValue,
  model: ReadonlyMap<string, number>,
  selection: Selection,
): Promise<void> {
  const all = select(model, {});
  expect(set.size).to.equal(all.length);
  expect(await set.select({})).to.deep.equal(all);
  expect(await set.select(selection)).to.deep.equal(select(model, selection));
  const { from, to } = selection;
  expect(await set.count({ from, to })).to.equal(select(model, { from, to }).length);
  for (const [at, { member, score }] of all.entries()) {
    expect(await set.score(member)).to.equal(score);
    expect(await set.rank(member)).to.equal(at);
  }
}

/** Counts the score index entries that an operation reads. */
function countEntries({
  stored,
}: SortedSetValue): (work: () => Promise<unknown>) => Promise<number> {
  if (stored === undefined) throw new Error('nothing is stored');
  const read = stored.readScorePage.bind(stored);
  let entries = 0;
  stored.readScorePage = (range) => {
    const page = read(range);
    entries += page.length;
    return page;
  };
  return async (work) => {
    entries = 0;
    await work();
    return entries;
  };
}

describe('a sorted set', () => {
  it('matches an ordered reference model after random changes', () =>
    fc.assert(
      fc.asyncProperty(steps, selections, async (changes, selection) => {
        const [set, model] = [new SortedSetValue(), new Map<string, number>()];
        for (const step of changes) if (step !== 'store') await change(set, model, step);
        await expectSame(set, model, selection);
        expect(set.encode()).to.have.length(set.byteLength);
        const decoded = SortedSetValue.decode(set.encode());
        await expectSame(decoded, model, selection);
        expect(decoded.byteLength).to.equal(set.byteLength);
      }),
      { numRuns: cases(200) },
    ));

  it('matches the model when stored as one record per member', () =>
    fc.assert(
      fc.asyncProperty(steps, selections, async (changes, selection) => {
        const [stored, model] = [new StoredCollection(SortedSetValue), new Map<string, number>()];
        for (const step of changes)
          if (step === 'store') await stored.store();
          else await change(stored.value, model, step);
        await expectSame(stored.value, model, selection);
        await stored.store();
        await expectSame(stored.value, model, selection);
      }),
      { numRuns: cases(200) },
    ));

  it('reads little more than the requested range of a large set', async () => {
    const stored = new StoredCollection(SortedSetValue);
    for (let n = 0; n < 3000; n++) await stored.value.set(Buffer.from(`member ${n}`), n);
    await stored.store();
    const { value } = stored;
    const entriesOf = countEntries(value);
    const at = (score: number): RangeBound => ({ score, isAfter: false });
    const seek = await entriesOf(() => value.select({ from: at(1500), count: 10 }));
    expect(seek).to.be.below(20);
    const fromEnd = await entriesOf(() => value.select({ offset: 2990, count: 5 }));
    expect(fromEnd).to.be.below(30);
    const all = { from: at(-Infinity), to: { score: Infinity, isAfter: true } };
    expect(await entriesOf(() => Promise.resolve(value.count(all)))).to.equal(0);
    const taken = await entriesOf(async () => {
      for (let n = 0; n < 200; n++) {
        const [low] = await value.removeRange({ count: 1 });
        const [high] = await value.removeRange({ isReversed: true, count: 1 });
        expect([low?.score, high?.score]).to.deep.equal([n, 2999 - n]);
      }
    });
    expect(taken).to.be.below(10_000);
  });

  it('can pick any member at random', async () => {
    const stored = new StoredCollection(SortedSetValue);
    const names = Array.from({ length: 400 }, (_, n) => `member ${n}`);
    for (const name of names) await stored.value.set(Buffer.from(name), 1);
    await stored.store();
    for (const name of names.slice(0, 300)) await stored.value.set(Buffer.from(name), 2);
    const chosen = new Set<string | undefined>();
    for (let n = 0; n < 8000; n++)
      chosen.add((await stored.value.pickRandom(n / 8000))?.member.toString());
    expect([...chosen]).to.have.members(names);
  });
});
