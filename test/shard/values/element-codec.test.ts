/** Tests the order of the sorted-set score index, and the rejection of invalid element records. */
import { expect } from 'chai';
import fc from 'fast-check';
import {
  decodeElement,
  decodeGarbageMarker,
  encodeElement,
  encodeGarbageMarker,
  decodeSortableScore,
  encodeSortableScore,
} from '../../../src/shard/values/element-codec.js';

const score = fc.double({ noNaN: true });

describe('the stored records of collection elements', () => {
  it('sort like their scores, from -infinity to infinity', () => {
    fc.assert(
      fc.property(score, score, (one, other) => {
        const order = Buffer.compare(encodeSortableScore(one), encodeSortableScore(other));
        expect(order).to.equal(Math.sign(Number(one > other) - Number(one < other)));
        expect(decodeSortableScore(encodeSortableScore(one))).to.equal(one + 0);
      }),
    );
  });

  it('round-trip, and are rejected if truncated or of an unknown version', () => {
    const element = { type: 'hash', change: 2 ** 52, content: Buffer.from('value') } as const;
    const stored = encodeElement(element);
    expect(decodeElement(stored)).to.deep.equal(element);
    expect(decodeGarbageMarker(encodeGarbageMarker({ change: 7, dueMs: 9 }))).to.deep.equal({
      change: 7,
      dueMs: 9,
    });
    expect(() => decodeElement(Buffer.concat([Buffer.of(2), stored.subarray(1)]))).to.throw(
      /version 2/,
    );
    expect(() => decodeElement(stored.subarray(0, 9))).to.throw(/9 bytes/);
  });
});
