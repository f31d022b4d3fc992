/** Reads a recorded repository, which every later version must still read. Never record it again. */
import { expect } from 'chai';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { withChosenState } from '../../../src/cli/backup/choose-state.js';
import { readContent } from './point-model.js';

describe('recorded restore points of format 1', () => {
  const repository = new BackupRepository(
    new DirectoryStore('test/data/points-1'),
    () => undefined,
  );
  const points = [
    ['a backup', { a: '1', b: '1', c: '1' }, []],
    ['several runs, a tombstone and a new pin', { a: '2', c: '1' }, []],
    ['a removed pin and a new user', { a: '2', c: '1', d: '3' }, ['ann']],
    ['a flush', {}, ['ann']],
  ] as const;
  for (const [n, [feature, content, users]] of points.entries())
    it(`reads a point with ${feature}`, () =>
      withChosenState(repository, { point: String(n + 1) }, async (state) => {
        expect(await readContent(state)).to.deep.equal(content);
        expect(state.manifest.configuration?.users.map(({ name }) => name)).to.deep.equal(users);
      }));
});
