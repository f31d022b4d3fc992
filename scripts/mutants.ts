/**
 * Mutation testing: injects known bugs one at a time, and expects the checks to catch each.
 * - `npm run mutants` runs all mutants and writes .build/mutants.md.
 * - `--slice 2/5` runs every fifth mutant, starting with the second.
 * - `--only NAME` runs one mutant with all its checks, or one section: raft, storage or service.
 *   It also takes several names, separated by commas.
 *
 * Exits with 0 if every mutant is caught, and each check that caught one passes on unmodified code.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { allMutants } from './mutants/all-mutants.js';
import { renderMutantsPage } from './mutants/mutants-page.js';
import type { Check, Mutant } from './mutants/mutant.js';
import { describeCheck, runCheck, type CheckResult } from './mutants/run-check.js';
import { MutantWorkspace } from './mutants/workplace.js';
import { projectRoot } from './project-root.js';

export interface MutantResult {
  readonly mutant: Mutant;
  /** Results of the checks that ran, in the mutant's order. */
  readonly results: readonly CheckResult[];
}

interface MutationRunPlan {
  readonly mutants: readonly Mutant[];
  /** If true, the remaining checks run even after one has caught the mutant. */
  readonly allChecks: boolean;
  /** Number of mutants that are tested in parallel. */
  readonly workers: number;
  /** True if the run covers all mutants, and so writes .build/mutants.md. */
  readonly isWhole: boolean;
}

function parseRunPlan(): MutationRunPlan {
  const { values } = parseArgs({
    options: {
      slice: { type: 'string' },
      only: { type: 'string' },
      workers: { type: 'string', default: '2' },
    },
  });
  const workers = Number(values.workers);
  if (!Number.isInteger(workers) || workers < 1) throw new RangeError('--workers: a count');
  const { only, slice } = values;
  if (only !== undefined) {
    const mutants = only.split(',').flatMap((wanted) => {
      const found = allMutants.filter(({ name, section }) => name === wanted || section === wanted);
      if (found.length === 0) throw new RangeError(`there is no mutant or section ${wanted}`);
      return found;
    });
    return { mutants, allChecks: mutants.length === 1, workers, isWhole: false };
  }
  if (slice === undefined) return { mutants: allMutants, allChecks: true, workers, isWhole: true };
  const { share, of } = parseSliceOption(slice);
  const mutants = allMutants.filter((_, n) => n % of === share);
  return { mutants, allChecks: false, workers, isWhole: false };
}

function parseSliceOption(text: string): { readonly share: number; readonly of: number } {
  const [, which = '', count = ''] = /^(\d+)\/(\d+)$/.exec(text) ?? [];
  const of = Number(count);
  const share = Number(which) - 1;
  if (!(share >= 0 && share < of)) throw new RangeError('--slice: 1/5 to 5/5');
  return { share, of };
}

async function runMutant(
  mutant: Mutant,
  place: MutantWorkspace,
  plan: MutationRunPlan,
): Promise<MutantResult> {
  if (mutant.equivalent !== undefined) return { mutant, results: [] };
  const results = await place.runWithMutant(mutant, async () => {
    const done: CheckResult[] = [];
    for (const check of mutant.checks) {
      done.push(await runCheck(check, place.folder));
      if (!plan.allChecks && done.some(didCheckCatchMutant)) break;
    }
    return done;
  });
  return { mutant, results };
}

const didCheckCatchMutant = ({ caughtBy }: CheckResult): boolean => caughtBy !== undefined;
const isCaught = ({ results }: MutantResult): boolean => results.some(didCheckCatchMutant);

/** Processes a shared queue with parallel workers, each with its own `MutantWorkspace`. */
async function mapInWorkers<T, R>(
  items: readonly T[],
  places: readonly MutantWorkspace[],
  work: (item: T, place: MutantWorkspace) => Promise<R>,
): Promise<readonly R[]> {
  const results = new Map<number, R>();
  let next = 0;
  await Promise.all(
    places.map(async (place) => {
      for (let n = next++; n < items.length; n = next++) {
        const item = items[n];
        if (item !== undefined) results.set(n, await work(item, place));
      }
    }),
  );
  return [...results].sort(([a], [b]) => a - b).map(([, result]) => result);
}

/**
 * Returns the checks that caught a mutant, with each simulation cut off at the seed that failed.
 * The caller verifies that they pass on unmodified code.
 */
function listDetectingChecks(results: readonly MutantResult[]): readonly Check[] {
  const proving = new Map<string, Check>();
  for (const { mutant, results: done } of results) {
    for (const [n, { caughtBy, seeds }] of done.entries()) {
      const check = mutant.checks[n];
      if (caughtBy === undefined || check === undefined) continue;
      const one = check.kind === 'sim' ? { ...check, seeds: seeds ?? check.seeds } : check;
      const other = proving.get(buildCheckKey(one));
      if (other?.kind === 'sim' && one.kind === 'sim' && other.seeds >= one.seeds) continue;
      proving.set(buildCheckKey(one), one);
    }
  }
  return [...proving.values()];
}

/**
 * Returns the key by which checks are deduplicated. Simulations with the same first seed share a
 * key, because the longest run covers the others.
 */
const buildCheckKey = (check: Check): string =>
  check.kind === 'sim' ? `sim ${check.seedFrom}` : describeCheck(check);

function printResult({ mutant, results }: MutantResult): void {
  const { section, name, equivalent } = mutant;
  const head = `${section.padEnd(8)} ${name}`;
  if (equivalent !== undefined) console.log(`equal    ${head}`);
  else if (results.some(didCheckCatchMutant)) console.log(`caught   ${head}`);
  else console.log(`SURVIVED ${head}`);
  for (const { caughtBy, ms } of results)
    console.log(`           ${(ms / 1000).toFixed(1)} s  ${caughtBy ?? '-'}`);
}

async function main(): Promise<void> {
  const plan = parseRunPlan();
  const count = Math.min(plan.workers, plan.mutants.length);
  const places = Array.from({ length: count }, (_, n) => new MutantWorkspace(n));
  try {
    const results = await mapInWorkers(plan.mutants, places, async (mutant, place) => {
      const result = await runMutant(mutant, place, plan);
      printResult(result);
      return result;
    });
    const wrong = (
      await mapInWorkers(listDetectingChecks(results), places, async (check, place) => {
        const { caughtBy } = await runCheck(check, place.folder);
        return caughtBy === undefined
          ? []
          : [`${describeCheck(check)} fails by itself: ${caughtBy}`];
      })
    ).flat();
    reportSummary(plan, results, wrong);
  } finally {
    for (const place of places) place.remove();
  }
}

function reportSummary(
  plan: MutationRunPlan,
  results: readonly MutantResult[],
  wrong: readonly string[],
): void {
  const judged = results.filter(({ mutant }) => mutant.equivalent === undefined);
  const survivors = judged.filter((result) => !isCaught(result));
  for (const line of wrong) console.error(line);
  for (const { mutant } of survivors) console.error(`survived: ${mutant.name}: ${mutant.breaks}`);
  if (plan.isWhole && wrong.length === 0)
    writeFileSync(join(projectRoot, '.build/mutants.md'), renderMutantsPage(results));
  const caught = judged.length - survivors.length;
  const isGood = wrong.length === 0 && survivors.length === 0;
  console.log(
    `mutants: ${caught} of ${judged.length} caught; ` +
      `${results.length - judged.length} equivalent: ${isGood ? 'ok' : 'FAILED'}`,
  );
  process.exitCode = isGood ? 0 : 1;
}

main().catch((error: unknown) => {
  console.error(error instanceof Error ? error.message : error);
  process.exitCode = 2;
});
