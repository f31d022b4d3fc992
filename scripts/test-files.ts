/** Assigns every test file to a tier. test/README.md describes the tiers. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from './project-root.js';

export type FileTier = 'quick' | 'full' | 'integration' | 'compat' | 'browser' | 'arm64';

/**
 * Names of test files, without `test/` and `.test.ts`; a name that ends with a slash is a directory. The first match
 * decides. The files of a tier start in this order, so the slowest come first.
 */
const tierAssignments: readonly (readonly [FileTier, readonly string[]])[] = [
  ['quick', ['processes/cluster/smoke', 'release/codes']],
  ['browser', ['browser/']],
  ['arm64', ['arm64/']],
  [
    'compat',
    [
      'processes/applications/',
      'release/',
      'processes/compat/grpc-guide',
      'processes/compat/installed',
      'processes/deploy/',
      'processes/compat/client-package',
      'processes/compat/toolchains',
      'processes/compat/stock-clients',
      'processes/compat/other-language',
      'processes/security/security-page',
      'processes/redis/redis-import',
      'processes/redis/redis-libraries',
      'processes/redis/sentinel/',
    ],
  ],
  [
    'integration',
    [
      'processes/cluster/autopilot',
      'processes/migration/',
      'processes/cluster/',
      'processes/',
      'client/quorate-level',
      'client/quorate-level-space',
      'cli/cert-commands',
      'cli/backup/commands',
    ],
  ],
  [
    'full',
    [
      'sim/node/node-sim',
      'sim/watch/',
      'sim/txn/',
      'sim/node/step-kills',
      'sim/node/backups',
      'sim/node/wiped-disks',
      'sim/core-sim',
      'resp/commands/stream-storage',
      'cluster/replacement',
      'mutants/',
      'jepsen/checkers',
      'testing/linearizability',
    ],
  ],
  [
    'quick',
    [
      'shard/',
      'sim/',
      'cluster/',
      'storage/',
      'api/',
      'client/',
      'resp/',
      'cli/',
      'backup/',
      'group/',
      'raft/',
      'meta/',
      'auth/',
      'transport/',
      'config/',
      'dashboard/',
      'instances/',
      'jepsen/',
      'testing/',
      'locks/',
      'node/',
      'observe/',
      'overview/',
      'proto/',
      'router/',
      'scripts/',
      'slots/',
      'soak/',
      'watch/',
      'wire/',
    ],
  ],
];

/**
 * The integration tests that take turns in CI. Each needs over half a minute on a slow machine. The main
 * test of a feature, such as `cluster/leases`, stays off this list however long it takes.
 */
export const slowIntegrationFiles: readonly string[] = [
  'backup/backup',
  'backup/streams',
  'cli/bench-command',
  'cli/dev-command',
  'cli/operator-commands',
  'cli/user-input',
  'cli/walkthrough',
  'client/client-batches',
  'client/every-value',
  'client/range',
  'cluster/catch-up',
  'cluster/failover',
  'cluster/membership',
  'cluster/metadata-group',
  'cluster/nodes',
  'cluster/seeds',
  'cluster/sharded',
  'migration/kills',
  'migration/large-changes',
  'migration/large-slots',
  'migration/migration',
  'migration/quorum',
  'migration/replicas',
  'migration/unary',
  'node/bad-input',
  'node/dashboard-api',
  'node/directory-parts',
  'node/instances',
  'redis/redis-flush-space',
  'security/anonymous-clients',
  'security/moving-to-tls',
].map((name) => `processes/${name}`);

const tierPatterns = tierAssignments.flatMap(([tier, names]) =>
  names.map((name) => ({ tier, name })),
);

const matchesPattern = (pattern: string, file: string): boolean =>
  pattern.endsWith('/') ? file.startsWith(pattern) : file === pattern;

const findPatternIndex = (file: string): number =>
  tierPatterns.findIndex(({ name }) => matchesPattern(name, file));

/**
 * Lists all test files in start order. It reads the source directory, because `dist/` keeps the
 * output of deleted files.
 */
export function listTestFiles(): readonly string[] {
  return readdirSync(join(projectRoot, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.test.ts'))
    .map((path) => path.slice(0, -'.test.ts'.length))
    .sort(
      (one, other) => findPatternIndex(one) - findPatternIndex(other) || one.localeCompare(other),
    );
}

export function listFilesInTier(tier: FileTier): readonly string[] {
  return listTestFiles().filter((file) => tierPatterns[findPatternIndex(file)]?.tier === tier);
}

/** Reports each file that has no tier, and each pattern that matches no file. */
export function findTierProblems(files: readonly string[]): readonly string[] {
  const unused = [...tierPatterns.map(({ name }) => name), ...slowIntegrationFiles].filter(
    (name) => !files.some((file) => matchesPattern(name, file)),
  );
  return [
    ...files.filter((file) => findPatternIndex(file) < 0).map((file) => `${file} has no tier`),
    ...unused.map((name) => `${name} matches no test file`),
  ];
}

/** Keeps the files whose source matches, for example those that import a certain module. */
export function filterBySource(files: readonly string[], text: RegExp): readonly string[] {
  return files.filter((file) =>
    text.test(readFileSync(join(projectRoot, `test/${file}.test.ts`), 'utf8')),
  );
}

export const toCompiledPath = (file: string): string => `dist/test/${file}.test.js`;
