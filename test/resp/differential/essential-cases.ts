/**
 * Chooses the cases that CI runs, by a greedy set cover. They cross every size threshold with one kind
 * of value, send every command at least once, and take every path. The other cases repeat the thresholds
 * with the remaining kinds, and each command on the remaining paths and with further options.
 */
import { sumBy } from '../../../src/runtime/collections.js';
import type { Case } from './cases.js';

/** An element costs about as much CPU time as this many bytes do. */
const bytesPerElement = 500;
/** Even the smallest case costs about as much CPU time as this many bytes do. */
const bytesPerCase = 100_000;

function estimateCost({ shape }: Case): number {
  const { kind, length, elementBytes = 0, large, removed = 0 } = shape;
  if (kind === 'string') return bytesPerCase + length;
  return bytesPerCase + (length + removed) * (bytesPerElement + elementBytes) + (large?.bytes ?? 0);
}

/** Lists the names of the commands that a case sends, and the paths that it takes. */
function listUses({ steps }: Case): readonly string[] {
  const uses = steps.flatMap(({ path, operations }) => [
    path,
    ...operations.flat().map(([name = '']) => name),
  ]);
  return [...new Set(uses)];
}

export function selectEssentialCases(cases: readonly Case[]): ReadonlySet<Case> {
  const selected = new Set<Case>();
  const missingUses = new Set(cases.flatMap(listUses));
  const select = (testCase: Case): void => {
    selected.add(testCase);
    for (const use of listUses(testCase)) missingUses.delete(use);
  };
  const rate = (testCase: Case): number =>
    sumBy(listUses(testCase), (use) => Number(missingUses.has(use))) / estimateCost(testCase);
  for (const testCase of cases) if (testCase.shape.isRepresentative === true) select(testCase);
  // The loop ends, because the best case always has one of the missing uses.
  while (missingUses.size > 0)
    select(cases.reduce((best, each) => (rate(each) > rate(best) ? each : best)));
  return selected;
}
