import { expect } from 'chai';
import fc from 'fast-check';
import {
  findCommonPrefix,
  findIntervalSlot,
  isEmptyInterval,
  prefixInterval,
  singleKeyInterval,
  toKeyInterval,
} from '../../src/slots/key-interval.js';
import { slotOf } from '../../src/slots/slot.js';

const letters = [0, 1, 0xfe, 0xff];
const bounds = fc
  .array(fc.constantFrom(...letters), { maxLength: 3 })
  .map((bytes) => Buffer.from(bytes));

function listKeys(length: number): readonly Buffer[] {
  if (length === 0) return [Buffer.of()];
  const rests = listKeys(length - 1);
  return [
    Buffer.of(),
    ...letters.flatMap((first) => rests.map((rest) => Buffer.of(first, ...rest))),
  ];
}

const startsWith = (key: Buffer, prefix: Uint8Array): boolean =>
  key.subarray(0, prefix.length).equals(prefix);

describe('an interval of keys', () => {
  it('has the keys that match its prefix and bounds, and all of them start with its common prefix', () => {
    const keys = listKeys(4);
    const isBetween = (key: Buffer, start: Uint8Array, end: Uint8Array): boolean =>
      key.compare(start) >= 0 && (end.length === 0 || key.compare(end) < 0);
    fc.assert(
      fc.property(bounds, bounds, bounds, (prefix, start, end) => {
        const range = toKeyInterval({ prefix, start, end });
        const wanted = keys.filter((key) => startsWith(key, prefix) && isBetween(key, start, end));
        expect(keys.filter((key) => isBetween(key, range.start, range.end))).to.eql(wanted);
        expect(isEmptyInterval(range)).to.equal(wanted.length === 0);
        if (wanted.length === 0) return;
        const common = findCommonPrefix(range);
        expect(common.length).to.be.at.least(prefix.length);
        expect(wanted.every((key) => startsWith(key, common))).to.equal(true);
      }),
    );
  });

  it('lies in one hash slot only if it is a single key, or its keys share a whole tag', () => {
    const findSlot = (prefix: string): unknown =>
      findIntervalSlot(prefixInterval(Buffer.from(prefix)));
    for (const prefix of ['{a}', 'x{a}y', '{a}{b}'])
      expect(findSlot(prefix)).to.equal(slotOf(Buffer.from('a')));
    for (const prefix of ['', 'a', '{a', '{}{a}', '}a{'])
      expect(findSlot(prefix)).to.equal(undefined);
    const [start, end] = [Buffer.from('{a}1'), Buffer.from('{b}')];
    expect(findIntervalSlot({ start, end })).to.equal(undefined);
    expect(findIntervalSlot(singleKeyInterval(Buffer.from('a')))).to.equal(slotOf(start));
  });
});
