import { expect } from 'chai';
import { cases } from '../support/cases.js';
import { MigrationRun } from './migration-run.js';

/** `MIGRATION_RUNS=20000 npx mocha dist/test/shard/migration.property.test.js` for more. */
const runs = Number(process.env['MIGRATION_RUNS'] ?? cases(40));
const firstSeed = Number(process.env['SEED'] ?? 1);
const length = 400;
/** Lowest number of runs for which the counts of events are checked. */
const runsThatCount = 40;

/** Events that must have occurred, since a rule is tested only if its case has. */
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
  'freeze',
  'thaw',
  'seal',
  'handover',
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
  it('R70 R71 R72 R73 R75 R76 R78 D20 D26 D30 D32: are served by one shard each, with exactly what was written, whatever steps arrive in any order', async function () {
    this.timeout(Math.max(runs, runsThatCount) * 3000);
    const seen = new Map<string, number>();
    const note = (what: string): void => {
      seen.set(what, (seen.get(what) ?? 0) + 1);
    };
    for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
      try {
        await new MigrationRun(seed, note).run(length);
      } catch (error) {
        throw new Error(`to see it again: SEED=${seed} MIGRATION_RUNS=1`, { cause: error });
      }
    }
    if (runs < runsThatCount) return;
    const missing = wanted.filter((what) => (seen.get(what) ?? 0) < 2);
    expect(missing, 'happened too rarely to prove anything').to.deep.equal([]);
  });
});
