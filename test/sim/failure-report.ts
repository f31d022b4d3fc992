/**
 * Builds the report for a failed seed: the events that led to the failure, and how to reproduce it.
 */
import type { SimKind, SimResult } from './kinds.js';

const traceLinesOnFailure = 60;

/** Reruns a failing seed with tracing enabled. Runs are deterministic, so the failure repeats. */
export async function failureReport(
  kind: SimKind,
  failed: SimResult,
  seconds: number,
): Promise<readonly string[]> {
  const { seed } = failed;
  const again = await kind.run({ seed, seconds, traceLines: traceLinesOnFailure });
  const course =
    again.hash === failed.hash ? [] : ['the second run took another course: not determined'];
  return [
    `seed ${seed} failed:`,
    ...again.lines,
    failed.failure ?? 'passed',
    ...course,
    replayLine(kind, seed, seconds),
  ];
}

function replayLine(kind: SimKind, seed: number, seconds: number): string {
  const time = seconds === kind.seconds ? '' : ` --seconds ${seconds}`;
  return `npm run sim -- --kind ${kind.name} --seed-from ${seed} --seeds 1 --trace${time}`;
}
