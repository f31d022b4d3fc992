/** Assigns every test file to a tier, by what it needs and costs. `suites.ts` builds the suites from the tiers. */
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
      'processes/compat/workflows',
      'processes/security/security-page',
      'processes/redis/redis-import',
      'processes/redis/redis-export',
      'processes/redis/import/',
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
      'sim/node/stored-forms',
      'sim/node/backups',
      'sim/node/restore-points',
      'sim/node/repairs',
      'sim/node/damaged-records',
      'sim/node/wiped-disks',
      'sim/node/read-replicas',
      'sim/core-sim',
      'resp/commands/stream-storage',
      'cluster/replacement',
      'mutants/',
      'scripts/verify',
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
      'rdb/',
      'router/',
      'runtime/',
      'scripts/',
      'slots/',
      'soak/',
      'watch/',
      'wire/',
    ],
  ],
];

/**
 * The files that only `npm run test:release` runs, because CI has no time for them. CI runs every
 * other file. Add only whole files, and keep a test of each feature in CI.
 */
const releaseOnlyFiles: readonly string[] = [
  // Other languages, libraries, ways to install, and deployment files.
  'processes/applications/backlogs',
  'processes/applications/failover',
  'processes/applications/job-queues',
  'processes/applications/libraries',
  'processes/compat/grpc-guide',
  'processes/compat/installed',
  'processes/compat/other-language',
  'processes/compat/stock-clients',
  'processes/compat/toolchains',
  'processes/deploy/',
  'processes/redis/redis-libraries',
  // Upgrades from releases before the previous one.
  'release/downtime-upgrade',
  'processes/security/moving-to-tls',
  // Slow files about features that other files test in CI.
  'processes/backup/backup-create',
  'processes/backup/field-expiry',
  'processes/backup/large-dump',
  'processes/backup/s3-servers',
  'processes/backup/streams',
  'processes/cli/bench-command',
  'processes/cli/coordination',
  'processes/cli/dev-command',
  'processes/cli/user-input',
  'processes/cli/walkthrough',
  'processes/client/client-batches',
  'processes/client/every-value',
  'processes/client/size-limits',
  'processes/cluster/autopilot',
  'processes/cluster/lock-rpcs',
  'processes/cluster/lost-read-replica',
  'processes/cluster/metadata-group',
  'processes/cluster/nodes',
  'processes/cluster/quarantine',
  'processes/cluster/seeds',
  'processes/cluster/sharded',
  'processes/cluster/stuck-locks',
  'processes/migration/commands',
  'processes/migration/control',
  'processes/migration/large-changes',
  'processes/migration/large-slots',
  'processes/migration/quorum',
  'processes/migration/replicas',
  'processes/migration/unary',
  'processes/node/dashboard-api',
  'processes/node/directory-parts',
  'processes/node/instances',
  'processes/points/cluster-changes',
  'processes/points/cluster-outages',
  'processes/points/command-faults',
  'processes/points/damage',
  'processes/points/read-volume',
  'processes/redis/import/follow',
  'processes/redis/import/rdb-files',
  'processes/redis/redis-flush-space',
  'processes/redis/redis-import',
  'processes/security/security-page',
  'processes/standby/deletions',
  'processes/standby/disaster',
  'processes/standby/events',
  'processes/standby/operations',
  'processes/standby/options',
  'processes/watch/chunked-strings',
  'release/backup-location',
  'release/damaged-collections',
  'sim/watch/range-deletions',
  'sim/watch/rolling-history',
];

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

export function isReleaseOnly(file: string): boolean {
  return releaseOnlyFiles.some((pattern) => matchesPattern(pattern, file));
}

/** Reports each file that has no tier, and each pattern that matches no file. */
export function findTierProblems(files: readonly string[]): readonly string[] {
  const unused = [...tierPatterns.map(({ name }) => name), ...releaseOnlyFiles].filter(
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
