import { expect } from 'chai';
import { cases, chooseSize } from '../../support/cases.js';
import { PinRun } from '../support/pin-run.js';

/** Event coverage is checked only with at least this many runs. */
const runsThatCount = chooseSize({ small: 14, full: 40 });
const runs = cases(runsThatCount);
const firstSeed = Number(process.env['SEED'] ?? 1);
const length = 500;

/** Events that must occur at least once, to verify that the case of each rule was exercised. */
const wanted = [
  'put',
  'delete',
  'increment',
  'transaction',
  'tooManySlots',
  'repeated',
  'wrongShard',
  'moving',
  'pin',
  'carry',
  'pinned',
  'unpin',
  'unpinned',
  'exportBegin',
  'importBegin',
  'chunk',
  'packedChunk',
  'freeze',
  'seal',
  'handover',
  'activate',
  'collect',
  'run applied',
  'run changed',
  'flush',
  'flush that empties nothing',
  'crash',
  'snapshot',
  'torn snapshot',
  'caught up',
];

describe('keys that are pinned (given a slot of their own) and unpinned while slots migrate among three shards', () => {
  it('R71 R75 R76 R78 D20 D25 D30: are each served in one place with their latest value, and no write is applied twice, for any order of steps', async function () {
    this.timeout(Math.max(runs, runsThatCount) * 3000);
    const seen = new Map<string, number>();
    const note = (what: string): void => {
      seen.set(what, (seen.get(what) ?? 0) + 1);
    };
    for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
      try {
        await new PinRun(seed, note).run(length);
      } catch (error) {
        throw new Error(`to see it again: SEED=${seed}`, { cause: error });
      }
    }
    if (runs < runsThatCount) return;
    const missing = wanted.filter((what) => (seen.get(what) ?? 0) < 2);
    expect(missing, 'happened too rarely to prove anything').to.deep.equal([]);
  });
});
