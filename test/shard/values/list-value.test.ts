import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { ListValue } from '../../../src/shard/values/list-value.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { StoredCollection } from './stored-collection.js';

const bytesOf = (texts: readonly string[]): Buffer[] => texts.map((text) => Buffer.from(text));
const numbersTo = (length: number): string[] => Array.from({ length }, (_, at) => String(at));

/** Applies the same random change to the list and to its model. */
async function change(list: ListValue, model: string[], random: Random): Promise<void> {
  const ends = [0, model.length, random.nextInt(model.length + 1)];
  const at = ends[random.nextInt(3)] ?? 0;
  const count = random.nextInt(random.nextInt(20) === 0 ? 700 : 6);
  const added = Array.from({ length: random.nextInt(6) }, () => 'x'.repeat(random.nextInt(300)));
  if (random.nextInt(30) === 0) {
    const to = Math.min(model.length, at + 2 * count);
    await list.trim(at, to);
    model.splice(to);
    model.splice(0, at);
  }
  const removed = await list.splice(Math.min(at, model.length), count, bytesOf(added));
  expect(removed.map(String)).to.deep.equal(model.splice(at, count, ...added));
  expect(list.size).to.equal(model.length);
  const [from, to] = [random.nextInt(model.length + 2), random.nextInt(model.length + 2)];
  expect((await list.slice(from, to)).map(String)).to.deep.equal(model.slice(from, to));
}

async function storedList(elements: readonly string[]): Promise<StoredCollection<ListValue>> {
  const collection = new StoredCollection(ListValue);
  await collection.value.splice(0, 0, bytesOf(elements));
  await collection.store();
  return collection;
}

describe('the value of a list', () => {
  it('matches a plain array after random changes, and reports its encoded size', async () => {
    const random = new Random(15);
    const model: string[] = [];
    let list = new ListValue();
    for (let step = 0; step < 2000; step++) {
      await change(list, model, random);
      const encoded = list.encode();
      expect(encoded.byteLength).to.equal(list.byteLength);
      if (random.nextInt(10) === 0) list = ListValue.decode(encoded);
    }
  });

  it('matches a plain array when stored as one record per element', async () => {
    const random = new Random(16);
    for (let list = 0; list < cases(4); list++) {
      const model = numbersTo(random.nextInt(2000));
      const collection = await storedList(model);
      for (let round = 0; round < 40; round++) {
        for (let left = random.nextInt(6); left > 0; left--)
          await change(collection.value, model, random);
        await collection.store();
        const all = await collection.value.slice(0, model.length);
        expect(all.map(String)).to.deep.equal(model);
        const packed = new ListValue();
        await packed.splice(0, 0, all);
        expect(collection.value.byteLength).to.equal(packed.byteLength);
      }
    }
  });

  it('fails instead of skipping an element whose record is missing', async () => {
    const collection = await storedList(numbersTo(1200));
    await collection.loseRecord(499);
    const outcome = await collection.value.slice(0, 1200).catch((error: unknown) => error);
    expect(outcome)
      .to.be.an('error')
      .with.property('message')
      .that.includes('the record of one of its elements is missing');
  });

  it('accepts more elements at once than the JavaScript argument limit', async () => {
    const list = new ListValue();
    await list.splice(0, 0, bytesOf(['first', 'last']));
    await list.splice(1, 0, bytesOf(numbersTo(250_000)));
    expect(list.size).to.equal(250_002);
    expect((await list.slice(10_000, 10_001)).map(String)).to.deep.equal(['9999']);
    expect((await list.slice(250_001, 250_002)).map(String)).to.deep.equal(['last']);
  });

  it('writes one record per element that is pushed, popped or replaced, and shifts only the shorter side on an insert', async () => {
    const collection = await storedList(numbersTo(3000));
    const written = async (...splice: Parameters<ListValue['splice']>): Promise<number> => {
      await collection.value.splice(...splice);
      return collection.store();
    };
    const [x = Buffer.of()] = bytesOf(['x']);
    expect(await written(0, 0, [x]), 'push left').to.equal(1);
    expect(await written(3001, 0, [x, x]), 'push right').to.equal(2);
    expect(await written(0, 1), 'pop left').to.equal(1);
    expect(await written(2999, 3), 'pop right').to.equal(3);
    expect(await written(1500, 1, [x]), 'replace').to.equal(1);
    expect(await written(10, 0, [x]), 'insert near the left end').to.equal(11);
    expect(await written(2990, 1), 'remove near the right end').to.equal(10);
    await collection.value.trim(0, 1000);
    expect(await collection.store(), 'trim').to.equal(1999);
  });

  it('is rewritten from the remaining elements when most are removed', async () => {
    const collection = await storedList(numbersTo(12_000));
    await collection.value.trim(5000, 5003);
    expect(await collection.store()).to.equal(3);
    expect((await collection.value.slice(0, 9)).map(String)).to.deep.equal([
      '5000',
      '5001',
      '5002',
    ]);
    const popped = await storedList(numbersTo(12_000));
    expect(await popped.value.splice(0, 11_000)).to.have.length(11_000);
    expect(await popped.store()).to.equal(1000);
    expect((await popped.value.slice(0, 1)).map(String)).to.deep.equal(['11000']);
  });

  itWithAllCases('trims and moves more elements than one log entry holds', async () => {
    const list = await storedList(numbersTo(33_000));
    await list.value.trim(6000, 27_000);
    expect(await list.store()).to.equal(12_000);
    await list.value.removeIndexes([10_200]);
    expect(await list.store()).to.equal(10_201);
    expect((await list.value.slice(10_199, 10_201)).map(String)).to.deep.equal(['16199', '16201']);
  });
});
