/** Assigns every test file to a tier, by what it needs and costs. `suites.ts` builds the suites from the tiers. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from './project-root.js';
import { matchesName } from './runner/unit.js';

/**
 * `npm test` runs the quick files. The slow ones compute for a long time, and the last tier starts
 * real servers or other programs. CI runs all three.
 */
export type FileTier = 'quick' | 'slow' | 'servers';

/** These are names of files or directories, without `test/` and `.test.ts`. The first match decides, and all other files are quick. */
const tierAssignments: readonly (readonly [FileTier, readonly string[]])[] = [
  ['quick', ['processes/cluster/smoke', 'release/codes']],
  [
    'servers',
    [
      'arm64/',
      'browser/',
      'processes/',
      'release/',
      'system/',
      'cli/backup/commands',
      'cli/cert-commands',
      'client/quorate-level',
      'client/quorate-level-space',
    ],
  ],
  [
    'slow',
    [
      'cluster/replacement',
      'jepsen/checkers',
      'mutants/',
      'resp/commands/stream-storage',
      'scripts/verify',
      'sim/core-sim',
      'sim/node/backups',
      'sim/node/bad-blocks',
      'sim/node/damaged-records',
      'sim/node/node-sim',
      'sim/node/read-replicas',
      'sim/node/repairs',
      'sim/node/restore-points',
      'sim/node/step-kills',
      'sim/node/stored-forms',
      'sim/node/wiped-disks',
      'sim/operator/',
      'sim/txn/',
      'sim/watch/',
      'testing/linearizability',
    ],
  ],
];

export const tierPatterns: readonly string[] = tierAssignments.flatMap(([, patterns]) => patterns);

export function findTier(file: string): FileTier {
  const isIn = (patterns: readonly string[]): boolean =>
    patterns.some((pattern) => matchesName(pattern, file));
  return tierAssignments.find(([, patterns]) => isIn(patterns))?.[0] ?? 'quick';
}

/** Lists all test files. It reads the source directory, because `dist/` keeps the output of deleted files. */
export function listTestFiles(): readonly string[] {
  return readdirSync(join(projectRoot, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.test.ts'))
    .map((path) => path.slice(0, -'.test.ts'.length))
    .sort();
}

/** Lists the files of test/system/ by their names in that directory. They run only in a sandbox. */
export function listSystemTests(): readonly string[] {
  return listTestFiles().flatMap((file) => /^system\/(.*)/.exec(file)?.[1] ?? []);
}

const readSource = (file: string): string =>
  readFileSync(join(projectRoot, `test/${file}.test.ts`), 'utf8');

/** Keeps the files whose source matches, for example those that import a certain module. */
export function filterBySource(files: readonly string[], text: RegExp): readonly string[] {
  return files.filter((file) => text.test(readSource(file)));
}

/**
 * A test that needs a whole emulated or container system says so in its opening comment, with a line
 * that begins with `@needsSystem`. No other test may stay out of CI.
 */
export function needsSystem(file: string): boolean {
  return /^ \* @needsSystem \S/m.test(readSource(file));
}

export const toCompiledPath = (file: string): string => `dist/test/${file}.test.js`;
