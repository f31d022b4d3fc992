import { expect } from 'chai';
import { KeyUpdate } from '../../src/cli/redis/follow/key-update.js';

function isReplayed(line: string): boolean {
  const [name = '', ...words] = line.split(' ');
  const args = words.map((word) => Buffer.from(word));
  const change = { name, args, isAbridged: false, keys: [], offset: 0 };
  return new KeyUpdate('stream').add(change, Buffer.from(words[0] ?? ''));
}

describe('the update of a large stream in a following import (D829)', () => {
  it('replays the trims that have the same effect on every server', () => {
    const lines = [
      'xtrim s MAXLEN = 5',
      'xtrim s MINID = 5-0 DELREF',
      'xtrim s MAXLEN 0 ACKED',
      'xtrim s acked maxlen = 0',
      'xtrim s MINID 5-0 ACKED',
      'xtrim acked MAXLEN 5',
      'xadd s MAXLEN = 5 9-0 acked 1',
      'xadd s ACKED 9-0 maxlen 5',
    ];
    expect(lines.filter((line) => !isReplayed(line))).to.deep.equal([]);
  });

  it("refuses the trims that depend on the source's blocks", () => {
    const lines = [
      'xtrim s MAXLEN 5 ACKED',
      'xtrim s acked maxlen = 10',
      'xtrim s MINID = 1-0 ACKED',
      'xadd s NOMKSTREAM MAXLEN = 5 LIMIT 100 ACKED 9-0 f v',
    ];
    expect(lines.filter(isReplayed)).to.deep.equal([]);
  });
});
