import { expect } from 'chai';
import { KeyKind } from '../../../storage/index.js';
import {
  addChecksum,
  computeRecordChecksum,
  subtractChecksum,
} from '../../../src/shard/apply/codecs/content-checksum.js';
import { bytes } from '../support/command-texts.js';

const { value, session } = KeyKind;
const of = (kind: number, key: string, stored: string): number =>
  computeRecordChecksum(kind, bytes(key), bytes(stored));
const sumOf = (...records: readonly number[]): number => records.reduce(addChecksum, 0);

describe('the content checksum of a slot', () => {
  it('changes with the key, value or kind of a record', () => {
    const sums = [
      of(value, 'a', '1'),
      of(value, 'c', '1'),
      of(value, 'a', '2'),
      of(session, 'a', '1'),
      of(value, 'a', ''),
      of(value, '', 'a'),
    ];
    expect(new Set(sums).size).to.equal(sums.length);
  });

  it('changes when two records swap their values', () => {
    const straight = sumOf(of(value, 'a', '1'), of(value, 'b', '2'));
    expect(sumOf(of(value, 'a', '2'), of(value, 'b', '1'))).to.not.equal(straight);
  });

  it('is independent of record order and of removed records', () => {
    const records = Array.from({ length: 100 }, (_, n) => of(value, `key ${n}`, `value ${n}`));
    const all = sumOf(...records);
    expect(sumOf(...[...records].reverse())).to.equal(all);
    expect(Number.isSafeInteger(all) && all >= 0 && all < 2 ** 48).to.equal(true);
    expect(records.reduce(subtractChecksum, all)).to.equal(0);
  });
});
