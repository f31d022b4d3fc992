import { expect } from 'chai';
import fc from 'fast-check';
import { HashValue } from '../../../src/shard/values/hash-value.js';
import { mixHash } from '../../../src/shard/values/mix-hash.js';
import { StoredCollection } from './stored-collection.js';
import { cases, itWithAllCases } from '../../support/cases.js';

const name = fc.string({ maxLength: 2, unit: fc.constantFrom('a', 'b', '\xff') });
const value = fc.nat(300).map((length) => 'v'.repeat(length));
const changes = fc.array(fc.tuple(name, fc.option(value)), { maxLength: 60 });
const bytesOf = (text: string): Buffer => Buffer.from(text, 'latin1');

const textOf = (bytes: Buffer): string => bytes.toString('latin1');

const fieldsOf = async (hash: HashValue): Promise<unknown> =>
  (await hash.entries()).map(([name, value]) => [name, value].map(textOf));

async function scanned(hash: HashValue): Promise<unknown> {
  const found: unknown[] = [];
  let cursor = 0;
  do {
    const { elements, next } = await hash.scan(cursor, 3);
    found.push(...elements.map(({ name: field, content }) => [field, content].map(textOf)));
    cursor = next;
  } while (cursor !== 0);
  return found;
}

describe('the value of a hash', () => {
  it('matches a plain Map after random changes, and reports its encoded size', () =>
    fc.assert(
      fc.asyncProperty(changes, async (steps) => {
        const [hash, model] = [new HashValue(), new Map<string, string>()];
        for (const [field, text] of steps) {
          const [before, existed] = [hash.changes, model.has(field)];
          if (text === null) {
            expect(await hash.delete(bytesOf(field))).to.equal(model.delete(field));
            expect(hash.changes > before).to.equal(existed);
          } else {
            expect(await hash.set(bytesOf(field), bytesOf(text))).to.equal(!existed);
            model.set(field, text);
            expect(hash.changes).to.be.greaterThan(before);
          }
          expect((await hash.get(bytesOf(field)))?.toString()).to.equal(model.get(field));
        }
        expect(await fieldsOf(hash)).to.deep.equal([...model]);
        expect(hash.size).to.equal(model.size);
        expect(hash.encode()).to.have.length(hash.byteLength);
        const decoded = HashValue.decode(hash.encode());
        expect(await fieldsOf(decoded)).to.deep.equal([...model]);
        expect(decoded).to.include({ byteLength: hash.byteLength, changes: 0 });
      }),
      { numRuns: cases(300) },
    ));

  it('matches a plain Map when stored as one record per field and reloaded after each change', () =>
    fc.assert(
      fc.asyncProperty(fc.array(changes, { maxLength: 8 }), async (rounds) => {
        const [hash, model] = [new StoredCollection(HashValue), new Map<string, string>()];
        for (const steps of rounds) {
          for (const [field, text] of steps) {
            const name = bytesOf(field);
            if (text === null) expect(await hash.value.delete(name)).to.equal(model.delete(field));
            else {
              expect(await hash.value.set(name, bytesOf(text))).to.equal(!model.has(field));
              model.set(field, text);
            }
            expect((await hash.value.get(name))?.toString()).to.equal(model.get(field));
          }
          for (const when of ['before', 'after']) {
            expect(await fieldsOf(hash.value), when).to.have.deep.members([...model]);
            expect(await scanned(hash.value), when).to.have.deep.members([...model]);
            if (when === 'before') await hash.store();
          }
        }
      }),
      { numRuns: cases(100) },
    ));

  itWithAllCases('writes only the records of the fields that a command modifies', async () => {
    const hash = new StoredCollection(HashValue);
    for (let n = 0; n < 1000; n++) await hash.value.set(bytesOf(`f${n}`), bytesOf('v'));
    expect(await hash.store()).to.equal(1000);
    await hash.value.set(bytesOf('f7'), bytesOf('w'));
    await hash.value.delete(bytesOf('f8'));
    expect(await hash.store()).to.equal(2);
    const seen = new Set<string>();
    for (let n = 0; n < 5000; n++)
      seen.add(
        (
          await hash.value.pickRandom((mixHash(n) + mixHash(~n) / 2 ** 32) / 2 ** 32)
        )?.[0].toString() ?? '',
      );
    // Every field can be picked, regardless of its position.
    expect(seen.size).to.be.greaterThan(900);
  });

  it('picks each field with equal probability', async () => {
    const hash = new HashValue();
    expect(await hash.pickRandom(0)).to.equal(undefined);
    for (const each of ['a', 'b']) await hash.set(bytesOf(each), bytesOf('1'));
    for (const [chance, field] of [
      [0, 'a'],
      [0.49, 'a'],
      [0.5, 'b'],
      [0.99, 'b'],
    ] as const)
      expect((await hash.pickRandom(chance))?.[0].toString()).to.equal(field);
  });
});
