import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { pickKeyOfSlot, type NameRange } from '../../../src/resp/commands/generic/random-key.js';

describe('the choice of a random key of a slot', () => {
  it('can pick every key, also one that is a prefix of others', async function () {
    this.timeout(600_000);
    const numbered = Array.from({ length: 150 }, (_, n) => `user:${n}`);
    const names = ['user:', 'user:\0', 'user:\xff', ...numbered].sort();
    const random = new Random(1);
    async function* scan({
      prefix,
      after,
      lengthMax,
    }: NameRange): AsyncGenerator<{ key: Buffer }[]> {
      const [start = '', from] = [prefix, after].map(
        (key) => key && Buffer.from(key).toString('latin1'),
      );
      const found = names.filter(
        (name) => name.startsWith(start) && (from === undefined || name > from),
      );
      yield await Promise.resolve(
        found.slice(0, lengthMax).map((name) => ({ key: Buffer.from(name, 'latin1') })),
      );
    }
    const missing = new Set(names);
    for (let n = 0; n < 200_000 && missing.size > 0; n++) {
      const key = await pickKeyOfSlot({ scan, random: () => random.nextInt(2 ** 20) / 2 ** 20 });
      missing.delete(Buffer.from(key ?? []).toString('latin1'));
    }
    expect([...missing]).to.deep.equal([]);
  });
});
