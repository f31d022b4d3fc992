import { expect } from 'chai';
import { cases, chooseSize } from '../../support/cases.js';
import { MigrationRun } from '../support/migration-run.js';

/** Event coverage is checked only with at least this many runs. */
const runsThatCount = chooseSize({ small: 20, full: 40 });
const runs = cases(runsThatCount);
const firstSeed = Number(process.env['SEED'] ?? 1);
const length = 400;

/** Events that must occur at least once, to verify that the case of each rule was exercised. */
const wanted = [
  'put',
  'delete',
  'increment',
  'transaction',
  'repeated',
  'sessionExpired',
  'wrongShard',
  'moving',
  'key expired',
  'session expired',
  'exportBegin',
  'importBegin',
  'chunk',
  'packedChunk',
  'freeze',
  'thaw',
  'seal',
  'handover',
  'indexedFreeze',
  'indexedHandover',
  'activate',
  'collect',
  'endExport',
  'endImport',
  'differs',
  'moved on',
  'came back',
  'run applied',
  'run changed',
  'garbage expired',
  'element expired',
  'crash',
  'snapshot',
  'torn snapshot',
  'caught up',
];

describe('slots that migrate among three shards', () => {
  it('R70 R71 R72 R73 R75 R76 R78 D20 D26 D30 D32: each have one owner and exactly the written data, for any order of migration steps', async function () {
    this.timeout(Math.max(runs, runsThatCount) * 3000);
    const seen = new Map<string, number>();
    const note = (what: string): void => {
      seen.set(what, (seen.get(what) ?? 0) + 1);
    };
    for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
      try {
        await new MigrationRun(seed, note).run(length);
      } catch (error) {
        throw new Error(`to see it again: SEED=${seed}`, { cause: error });
      }
    }
    if (runs < runsThatCount) return;
    const missing = wanted.filter((what) => (seen.get(what) ?? 0) < 2);
    expect(missing, 'happened too rarely to prove anything').to.deep.equal([]);
  });
});
