import { expect } from 'chai';
import { Coverage } from '../coverage.js';
import { nodeKind } from '../kinds.js';
import { SimRandom } from '../random.js';
import { txnKind } from '../txn/txn-sim.js';
import { watchKind } from '../watch/watch-sim.js';
import { planOfBackups } from './backups.js';
import { flushSlot } from './journal-faults.js';
import { runPlan, type NodeRunOptions } from './node-sim.js';
import { Repairs } from './repairs.js';
import { pointsCovered, RestorePoints, type PointCoverage } from './restore-points.js';
import { planOfForms } from './stored-forms.js';
import { cases } from '../../support/cases.js';

/** Each scenario runs at least this many seeds. The variable SEED chooses the first. */
const seedsMin = cases(1);
const seedFrom = process.env['SEED'];
/** A scenario runs up to this many further seeds while one of its required events is missing. */
const extraSeedsMax = 6;

interface Scenario {
  readonly during: string;
  readonly firstSeed: number;
  run(options: NodeRunOptions): Promise<{ readonly failure: string | undefined }>;
  /** The workloads of watches and transactions would not expect the keys of a flushed slot. */
  readonly flushes: boolean;
  /** The seeds must cause these events together. */
  readonly required: readonly (typeof pointsCovered)[number][];
}

const scenarios: readonly Scenario[] = [
  {
    during: 'values pass through all stored forms',
    firstSeed: 2,
    run: (options) => runPlan(planOfForms(options.seed), options),
    flushes: true,
    required: ['element from a journal', 'garbage from a journal', 'tombstone from a journal'],
  },
  {
    during: 'slots, pins and leaders move',
    firstSeed: 7,
    run: (options) => runPlan({ ...planOfBackups(options.seed), isUpgraded: false }, options),
    flushes: true,
    required: ['slot copied whole', 'slot replaced', 'journal of another leader'],
  },
  {
    during: 'nodes suffer all faults',
    firstSeed: 4,
    run: (options) => nodeKind.run(options),
    flushes: true,
    required: [],
  },
  {
    during: 'leases and locks are in use',
    firstSeed: 8,
    run: watchKind.run,
    flushes: false,
    required: [],
  },
  {
    during: 'transactions span shards',
    firstSeed: 8,
    run: txnKind.run,
    flushes: false,
    required: [],
  },
];

async function runSeed(scenario: Scenario, seed: number, coverage: PointCoverage): Promise<void> {
  let points: RestorePoints | undefined;
  const { failure } = await scenario.run({
    seed,
    seconds: 6,
    traceLines: 0,
    newCompanion: (world, operator) => {
      const own = (points = new RestorePoints(world, operator, coverage));
      const repairs = new Repairs(world, operator, { rebuilds: 0, falsifiedValues: 0 }, false);
      const play = async (): Promise<void> => {
        await Promise.all([
          own.play(),
          scenario.flushes && flushSlot(world, new SimRandom(seed)),
          seed % 3 === 2 && repairs.play(),
        ]);
      };
      return { damagesReplicas: false, play };
    },
  });
  expect(failure, `seed ${seed}`).to.equal(undefined);
  expect(await points?.check().catch(String), `seed ${seed}`).to.equal(undefined);
}

describe('restore points in the node simulator', () => {
  for (const scenario of scenarios)
    it(`D680: equal full backups of the same cuts while ${scenario.during}`, async function () {
      const seedsMax = seedsMin + extraSeedsMax;
      this.timeout(seedsMax * 600_000);
      const coverage = new Coverage(pointsCovered);
      const required = ['point compared', 'value from a journal', ...scenario.required] as const;
      const listMissing = (): readonly string[] =>
        required.filter((what) => coverage.counts[what] === 0);
      for (let n = 0; n < seedsMin || (n < seedsMax && listMissing().length > 0); n++)
        await runSeed(scenario, Number(seedFrom ?? scenario.firstSeed) + n, coverage);
      expect(listMissing()).to.eql([]);
    });
});
