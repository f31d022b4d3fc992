import { expect } from 'chai';
import fc from 'fast-check';
import {
  Pins,
  pinCoversKey,
  pinsOverlap,
  findSegment,
  type PinRule,
} from '../../src/slots/pins.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';

const bytes = (text: string): Uint8Array => Buffer.from(text, 'latin1');
const rule = (slot: number, key: string, isPrefix = false): PinRule => ({
  slot: slot as Slot,
  key: bytes(key),
  isPrefix,
});

describe('pins (keys or key prefixes that have a slot of their own)', () => {
  const pins = new Pins([rule(16_384, 'a'), rule(16_385, '{t}x', true), rule(16_386, '{t}y')]);

  it('a key belongs to the slot of the pin that matches it exactly or by prefix, and otherwise to its hash slot', () => {
    for (const [key, slot] of [
      ['a', 16_384],
      ['ab', slotOf(bytes('ab'))],
      ['{a}', slotOf(bytes('a'))],
      ['{t}x', 16_385],
      ['{t}xyz', 16_385],
      ['{t}y', 16_386],
      ['{t}ya', slotOf(bytes('t'))],
      ['x{t}x', slotOf(bytes('t'))],
    ] as const)
      expect(pins.findSlot(bytes(key)), key).to.equal(slot);
  });

  it('two pins overlap if some key could match both', () => {
    expect(pinsOverlap(rule(1, '{t}', true), rule(2, '{t}x'))).to.equal(true);
    expect(pinsOverlap(rule(1, '{t}x'), rule(2, '{t}', true))).to.equal(true);
    expect(pinsOverlap(rule(1, '{t}x'), rule(2, '{t}x', true))).to.equal(true);
    expect(pinsOverlap(rule(1, '{t}xy', true), rule(2, '{t}x'))).to.equal(false);
    expect(pinsOverlap(rule(1, '{t}x', true), rule(2, '{t}y', true))).to.equal(false);
  });

  it("split a hash slot into key ranges, and a lookup returns a key's slot and the end of its range", () => {
    const anyByte = fc.constantFrom(0, 0x61, 0x62, 0xff);
    const anyKey = fc
      .array(anyByte, { maxLength: 3 })
      .map((tail) => Buffer.from([...bytes('{t}'), ...tail]));
    const anyRule = fc.record({ key: anyKey, isPrefix: fc.boolean() });
    fc.assert(
      fc.property(fc.array(anyRule, { maxLength: 4 }), anyKey, (named, key) => {
        const rules: PinRule[] = [];
        for (const each of named) {
          const next = { ...each, slot: (16_384 + rules.length) as Slot };
          if (!rules.some((other) => pinsOverlap(other, next))) rules.push(next);
        }
        const home = slotOf(bytes('t'));
        const wanted = rules.find((each) => pinCoversKey(each, key))?.slot ?? home;
        const { slot, end } = findSegment(home, rules, key);
        expect(slot).to.equal(wanted);
        if (end === undefined) return;
        expect(Buffer.compare(end, key)).to.equal(1);
        // A segment belongs to one slot up to its end key, where a different segment starts.
        expect(findSegment(home, rules, end)).to.not.deep.equal({ slot, end });
      }),
    );
  });
});
