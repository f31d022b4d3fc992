/**
 * Defines the parts of each test tier, and which of them may run in parallel. test/README.md
 * describes the tiers.
 */
import { smokeFaults } from '../jepsen/smoke.js';
import { hasTurn, rotate } from './rotation.js';
import {
  toCompiledPath,
  filterBySource,
  listFilesInTier,
  listRotatingFiles,
} from './test-files.js';

/** One command of a test tier, such as a mocha run or a static check. */
export interface TierPart {
  readonly name: string;
  readonly command: readonly [string, ...string[]];
  readonly environment?: Readonly<Record<string, string>>;
}

/**
 * One step of a test tier, as a list of rows. The rows run in parallel, and the parts (commands)
 * within a row run sequentially.
 */
export type TierStage = readonly (readonly TierPart[])[];

const defineScriptPart = (name: string, file: string, ...args: readonly string[]): TierPart => ({
  name,
  command: ['node', `dist/${file}.js`, ...args],
});

/** Runs some units of Redis' own tests. `npm run redis-suite` runs all units in all modes. */
const defineRedisSuite = (name: string, mode: string, units: string): TierPart =>
  defineScriptPart(name, 'scripts/redis-suite', '--mode', mode, '--only', units);

/**
 * Defines a static check that runs at low CPU priority. Unlike the tests that run alongside it, it
 * has no timeout to miss.
 */
const defineStaticCheck = (name: string): TierPart => ({
  name,
  command: ['nice', '-n', '10', 'npm', 'run', '--silent', name],
});

/** Runs test files in two worker processes, and prints the duration of each file. */
function defineMochaPart(
  name: string,
  files: readonly string[],
  ...flags: readonly string[]
): TierPart {
  const parallel = ['--parallel', '--jobs', '2', '--require', './dist/test/support/file-times.js'];
  return {
    name,
    command: [
      'node',
      'node_modules/mocha/bin/mocha.js',
      ...parallel,
      ...flags,
      ...files.map(toCompiledPath),
    ],
  };
}

/**
 * Mocha flags that select the tests with "redis-server" in their title. These tests start a real
 * Redis, so they belong to the `compat` tier regardless of their file.
 */
const onlyRedisServerTestsFlags = ['--fgrep', 'redis-server'];
const skipRedisServerTestsFlags = [...onlyRedisServerTestsFlags, '--invert'];

const quickTierFiles = listFilesInTier('quick');
const filesWithReducedCases = filterBySource(quickTierFiles, /\/support\/cases\.js/);
const redisCommandTestFiles = filterBySource(
  quickTierFiles,
  /\/(expect-replies|random-commands)\.js/,
).filter((file) => file.startsWith('resp/'));
const filesUsingRedisServer = filterBySource(
  [...quickTierFiles, ...listFilesInTier('full')],
  /redis-server/,
);

/** A file that takes turns is part of one CI run in this many. */
const rotationPeriod = 6;

/** Defines the mocha run of a tier, without the files whose turn it is not. */
function defineRotatingPart(tier: 'integration' | 'compat'): TierPart {
  const rotating = listRotatingFiles(tier);
  const chosen = rotate(`${tier} tests`, rotating, Math.ceil(rotating.length / rotationPeriod));
  const hasItsTurn = (file: string): boolean => !rotating.includes(file) || chosen.includes(file);
  return defineMochaPart(tier, listFilesInTier(tier).filter(hasItsTurn));
}

const workloads = [...smokeFaults.keys()];
const jepsenParts = [...workloads.slice(0, 2), ...rotate('workloads', workloads.slice(2))].map(
  (name) => defineScriptPart(`jepsen-${name}`, 'jepsen/jepsen', '--smoke', '--workload', name),
);

const hasSoak = hasTurn('the soak test', 4);

export const tiers = {
  quick: [
    [
      [
        {
          ...defineMochaPart('tests', quickTierFiles, ...skipRedisServerTestsFlags),
          environment: { TEST_CASES: 'tenth' },
        },
      ],
      [defineStaticCheck('check:quick')],
    ],
  ],
  full: [
    [
      [defineStaticCheck('check')],
      [
        defineMochaPart(
          'all-cases',
          [...listFilesInTier('full'), ...filesWithReducedCases],
          ...skipRedisServerTestsFlags,
        ),
      ],
    ],
  ],
  compat: [
    [[defineRotatingPart('compat')]],
    [
      [
        defineMochaPart('redis-server', filesUsingRedisServer, ...onlyRedisServerTestsFlags),
        {
          name: 'redis-follower',
          command: [
            'node',
            'node_modules/mocha/bin/mocha.js',
            '--require',
            './dist/test/resp/support/through-follower.js',
            ...redisCommandTestFiles.map(toCompiledPath),
          ],
        },
      ],
      [
        defineRedisSuite('redis-suite', 'cluster', 'protocol,incr,keyspace,quit'),
        defineRedisSuite('redis-suite-database', 'database', 'stream,stream-cgroups,scripting'),
        defineRedisSuite('redis-suite-sharded', 'sharded', 'keyspace,multi,sort,scripting'),
      ],
    ],
    [[defineScriptPart('node-versions', 'scripts/node-versions')]],
  ],
  integration: [[[defineRotatingPart('integration')]]],
  browser: [[[defineMochaPart('browser', listFilesInTier('browser'))]]],
  faults: [
    [jepsenParts],
    // The soak test runs alone, because it needs a constant load throughout.
    [hasSoak ? [defineScriptPart('soak', 'scripts/soak', '--minutes', '3')] : []],
    // Mutation testing runs alone, because a check that times out for lack of CPU would count as
    // having caught its mutant.
    [[defineScriptPart('mutants', 'scripts/mutants')]],
  ],
} satisfies Readonly<Record<string, readonly TierStage[]>>;

const defineSimulation = (name: string, flags: string): TierPart => ({
  name,
  command: ['nice', '-n', '19', 'node', 'dist/scripts/sim.js', ...flags.split(' ')],
});

/**
 * Simulations use a virtual clock, so they can run alongside all tiers at the lowest priority. They
 * run as many seeds as the idle CPU time allows; docs/internals/reliability.md has the commands for longer
 * runs.
 */
export const simulations: readonly TierPart[] = [
  defineSimulation('simulation', '--seeds 1000 --workers 2'),
  defineSimulation('nodes', '--kind node --seed-from 101 --seeds 30 --workers 2'),
  defineSimulation('transactions', '--kind txn --seed-from 4 --seeds 12 --workers 2'),
  defineSimulation('watches', '--kind watch --seed-from 4 --seeds 12 --workers 2'),
  defineSimulation('determinism', '--kind node --seed-from 1 --seeds 8 --twice'),
];
