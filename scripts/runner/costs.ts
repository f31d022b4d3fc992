/**
 * Estimates how long a unit takes where it has never run, as in a fresh clone. costs.txt has a line for
 * each unit of CI, which `npm run record-costs` writes. The file only orders the queue, so a line that
 * is missing, stale or unreadable fails nothing.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';
import { findTier, type FileTier } from '../test-files.js';
import type { Cost } from './results.js';
import type { Unit } from './unit.js';

export const costsPath = join(projectRoot, 'scripts/runner/costs.txt');

/** An unmeasured program counts as long, and so does a file in these directories: it must not start last. */
const longFilePattern = /^(release|processes\/(applications|compat|deploy))\//;
const longUnitSeconds = 100;
const secondsByTier: Readonly<Record<FileTier, number>> = { quick: 1, slow: 30, servers: 20 };

/** Reads lines of the form `12.5 s CPU 20.1 s wall raft/log`, and maps each unit's name to its cost. */
export function readCosts(path = costsPath): ReadonlyMap<string, Cost> {
  const text = existsSync(path) ? readFileSync(path, 'utf8') : '';
  const lines = text.matchAll(/^ *(\d+\.\d) s CPU +(\d+\.\d) s wall +(\S+)$/gm);
  return new Map(
    [...lines].map(([, cpu, wall, unit = '']) => [
      unit,
      { unit, cpuSeconds: Number(cpu), wallSeconds: Number(wall) },
    ]),
  );
}

/** Returns the wall time, because a unit holds its place in the queue also while it waits. */
export function estimateSeconds({ name, kind }: Unit, costs: ReadonlyMap<string, Cost>): number {
  const isLong = kind === 'program' || longFilePattern.test(name);
  return costs.get(name)?.wallSeconds ?? (isLong ? longUnitSeconds : secondsByTier[findTier(name)]);
}
