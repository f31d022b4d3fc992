import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { EngineLocked, lockWithSocket } from '../../../storage/index.js';

describe('the directory lock without RocksDB', () => {
  it('has at most one holder, even in a long path, and leaves nothing behind', async () => {
    const base = mkdtempSync(join(tmpdir(), 'quorate-lock-'));
    const directory = join(base, 'd'.repeat(process.platform === 'linux' ? 200 : 1));
    try {
      const held = await lockWithSocket(directory);
      expect(await lockWithSocket(directory).catch((error: unknown) => error)).to.be.instanceOf(
        EngineLocked,
      );
      await held.close();
      const race = await Promise.allSettled([1, 2, 3].map(() => lockWithSocket(directory)));
      const winners = race.filter((each) => each.status === 'fulfilled');
      expect(winners.length).to.be.at.most(1);
      await winners[0]?.value.close();
      await (await lockWithSocket(directory)).close();
      expect(readdirSync(directory)).to.deep.equal([]);
    } finally {
      rmSync(base, { recursive: true });
    }
  });
});
