/**
 * Keeps the result of every unit in an append-only log, with one line of JSON for each. The log orders
 * the next run, and lets the release suite resume.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { appendFileSync, existsSync, mkdirSync, readFileSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { replaceFile } from '../bundling.js';
import { projectRoot } from '../project-root.js';

/** A result counts for a later run only if all of this is the same. */
export interface Conditions {
  readonly suite: string;
  /** The hash of the source files. It is missing if they are not in a git repository. */
  readonly source: string | undefined;
  readonly seed: number;
  /** The version of Node.js. */
  readonly node: string;
}

export interface Cost {
  readonly unit: string;
  readonly wallSeconds: number;
  readonly cpuSeconds: number;
}

export interface Result extends Conditions, Cost {
  /** The time at which the unit ended, in ISO 8601. */
  readonly time: string;
  readonly passed: number;
  readonly failed: number;
  readonly skipped: number;
}

/** Beyond this many lines, the log keeps only the release suite's results and the latest of each other unit. */
export const uncompactedResultsMax = 20_000;

/** Hashes the names, contents and execute permissions of all files that git does not ignore. */
export function hashSource(): string | undefined {
  const listing = spawnSync(
    'git',
    ['ls-files', '-z', '--cached', '--others', '--exclude-standard', '--deduplicate'],
    { cwd: projectRoot, encoding: 'utf8', maxBuffer: Infinity },
  );
  if (listing.status !== 0 || listing.stdout === '') return undefined;
  const hash = createHash('sha256');
  for (const name of listing.stdout.split('\0').sort()) {
    const stats = statSync(join(projectRoot, name), { throwIfNoEntry: false });
    if (stats?.isFile() !== true) continue;
    hash.update(`${name}\0${stats.mode & 0o100} ${stats.size}\0`);
    hash.update(readFileSync(join(projectRoot, name)));
  }
  return hash.digest('hex').slice(0, 16);
}

export function haveSameConditions(a: Conditions, b: Conditions): boolean {
  return a.suite === b.suite && a.source === b.source && a.seed === b.seed && a.node === b.node;
}

/** Returns the seed with which the most units have run, so that a short run cannot displace a long one. */
export function findFurthestSeed(
  results: readonly Result[],
  others: Omit<Conditions, 'seed'>,
): number | undefined {
  const unitsBySeed = new Map<number, Set<string>>();
  for (const result of results)
    if (haveSameConditions(result, { ...others, seed: result.seed }))
      unitsBySeed.set(
        result.seed,
        (unitsBySeed.get(result.seed) ?? new Set<string>()).add(result.unit),
      );
  // The sort is stable, so the latest seed wins a tie.
  return [...unitsBySeed].sort(([, a], [, b]) => a.size - b.size).at(-1)?.[0];
}

/** Returns the latest of the results of each unit. */
export function indexByUnit(results: readonly Result[]): ReadonlyMap<string, Result> {
  return new Map(results.map((result) => [result.unit, result]));
}

const formatLine = (result: Result): string => `${JSON.stringify(result)}\n`;

/** A power failure can leave part of a line. Its unit then counts as not run. */
function parseLine(line: string): readonly Result[] {
  try {
    return [JSON.parse(line) as Result];
  } catch {
    return [];
  }
}

export class ResultLog {
  private readonly path: string;

  /** Opens the log. It removes broken lines, and compacts a log that has grown long. */
  constructor(path: string) {
    this.path = path;
    mkdirSync(dirname(path), { recursive: true });
    if (!existsSync(path)) return;
    const all = this.read();
    const latest = new Set(new Map(all.map((one) => [`${one.suite} ${one.unit}`, one])).values());
    const kept = all.filter(
      (one) => all.length <= uncompactedResultsMax || one.suite === 'release' || latest.has(one),
    );
    const text = kept.map(formatLine).join('');
    if (Buffer.byteLength(text) !== statSync(path).size) replaceFile(path, text);
  }

  read(): readonly Result[] {
    return existsSync(this.path)
      ? readFileSync(this.path, 'utf8').split('\n').flatMap(parseLine)
      : [];
  }

  append(result: Result): void {
    appendFileSync(this.path, formatLine(result));
  }
}
