/**
 * Defines the three test suites: `npm test`, CI and the release suite. What a suite runs follows from
 * fixed lists alone, and only the release suite takes a seed. test/README.md describes the suites.
 */
import { smokeFaults } from '../jepsen/smoke.js';
import {
  filterBySource,
  isReleaseOnly,
  listFilesInTier,
  listTestFiles,
  toCompiledPath,
  type FileTier,
} from './test-files.js';

/** One command of a suite, such as a mocha run or a simulation. */
export interface Part {
  readonly name: string;
  readonly command: readonly [string, ...string[]];
  readonly environment?: Readonly<Record<string, string>>;
}

/** One step of a suite, as a list of rows. The rows run in parallel, and the parts of a row in order. */
type Stage = readonly (readonly Part[])[];

/** The stages of a suite run in order. */
export type Suite = readonly Stage[];

const defineScript = (name: string, file: string, flags = ''): Part => ({
  name,
  command: ['node', `dist/${file}.js`, ...flags.split(' ').filter((flag) => flag !== '')],
});

/** Lowers the priority of a part that has no timeout to miss. */
const runInBackground = (part: Part): Part => ({
  ...part,
  command: ['nice', '-n', '19', ...part.command],
});

const defineSimulation = (name: string, flags: string): Part =>
  runInBackground(defineScript(`sim-${name}`, 'scripts/sim', flags));

/** The `txn` run has migrations, so it also gets a read replica, priorities and continuous verification. */
const defineJepsen = (workload: string, seed: number): Part =>
  defineScript(
    `jepsen-${workload}`,
    'jepsen/jepsen',
    `--smoke --workload ${workload} --seed ${seed}` +
      (workload === 'txn' ? ' --readers 1 --priorities --verify' : ''),
  );

const defineRedisSuite = (mode: string, units: string): Part =>
  defineScript(`redis-suite-${mode}`, 'scripts/redis-suite', `--mode ${mode} --only ${units}`);

/** Runs test files in two worker processes, and records the cost of each file. */
function defineMocha(name: string, files: readonly string[], ...flags: readonly string[]): Part {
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

/** These flags select the tests that start a real Redis, which `npm test` must not need. */
const withRedisServer = ['--fgrep', 'redis-server'];
const withoutRedisServer = [...withRedisServer, '--invert'];

const quickFiles = listFilesInTier('quick');
const fullFiles = listFilesInTier('full').filter((file) => !isReleaseOnly(file));

/** Runs files as `npm test` does: with a tenth of the random cases, and without a real Redis. */
export const defineQuickTests = (files: readonly string[]): Part => ({
  ...defineMocha('tests', files, ...withoutRedisServer),
  environment: { TEST_CASES: '0.1' },
});

/** Runs the tests of the Redis commands against a real cluster, through a node that does not lead. */
const throughFollower: Part = {
  name: 'redis-follower',
  command: [
    'node',
    'node_modules/mocha/bin/mocha.js',
    '--require',
    './dist/test/resp/support/through-follower.js',
    ...filterBySource(quickFiles, /\/(expect-replies|random-commands)\.js/)
      .filter((file) => file.startsWith('resp/'))
      .map(toCompiledPath),
  ],
};

const listFilesForCi = (...tiers: readonly FileTier[]): readonly string[] =>
  tiers.flatMap(listFilesInTier).filter((file) => !isReleaseOnly(file));

/** CI injects faults under these workloads. */
const mainWorkloads = ['append', 'txn'];

const quickSuite: Suite = [[[defineQuickTests(quickFiles)]]];

const ciSuite: Suite = [
  [[{ name: 'npm-test', command: ['npm', '--silent', 'test', '--', '--all-cases'] }]],
  [
    // The flag skips the build, which would replace files under the running tests.
    [
      runInBackground({
        name: 'check',
        command: ['npm', 'run', '--silent', '--ignore-scripts', 'check'],
      }),
    ],
    [defineMocha('all-cases', fullFiles, ...withoutRedisServer)],
  ],
  [[defineMocha('processes', listFilesForCi('compat', 'integration'))]],
  [
    [
      defineMocha(
        'redis-server',
        filterBySource([...quickFiles, ...fullFiles], /redis-server/),
        ...withRedisServer,
      ),
      throughFollower,
    ],
    [
      defineRedisSuite('cluster', 'protocol,incr,keyspace,quit'),
      defineRedisSuite('database', 'stream,stream-cgroups,scripting'),
      defineRedisSuite('sharded', 'keyspace,multi,sort,scripting'),
    ],
  ],
  [[defineScript('node-24', 'scripts/node-versions', '--sockets 24')]],
  [[defineMocha('browser', listFilesForCi('browser'))]],
  [mainWorkloads.map((workload) => defineJepsen(workload, 1))],
];

/** Defines what CI leaves out, and repeats the randomised tests with `seed`. */
function defineReleaseSuite(seed: number): Suite {
  const useSeed = (part: Part): Part => ({ ...part, environment: { PROPERTY_SEED: String(seed) } });
  const randomFiles = filterBySource(
    listFilesForCi('full', 'quick', 'compat', 'integration'),
    /fast-check|\/(property-seed|seeded-random|random-commands)\.js/,
  );
  const first: readonly Part[] = [
    useSeed(defineMocha('release-files', listTestFiles().filter(isReleaseOnly))),
    useSeed(defineMocha('fresh-cases', randomFiles)),
    defineScript('redis-suite', 'scripts/redis-suite'),
    ...[...smokeFaults.keys()].map((workload) => defineJepsen(workload, seed)),
    defineScript('node-versions', 'scripts/node-versions', '22 24'),
  ];
  // These parts need the cores to themselves. The soak test needs a constant load, a check that times
  // out would count as having caught its mutant, and the emulator is slow.
  const last: readonly Part[] = [
    defineScript('soak', 'scripts/soak', '--minutes 60'),
    defineScript('mutants', 'scripts/mutants'),
    defineScript('arm64', 'scripts/arm64/run'),
  ];
  return [
    [first],
    [
      [defineScript('differential', 'scripts/differential', `--minutes 30 --seed ${seed}`)],
      [
        defineScript('fuzz', 'scripts/fuzz', `--minutes 2 --seed ${seed}`),
        defineSimulation('raft', `--seed-from ${seed} --seeds 2000`),
        defineSimulation('node', `--kind node --seed-from ${seed} --seeds 100`),
        defineSimulation('txn', `--kind txn --seed-from ${seed} --seeds 40`),
        defineSimulation('watch', `--kind watch --seed-from ${seed} --seeds 40`),
        defineSimulation('determinism', `--kind node --seed-from ${seed} --seeds 8 --twice`),
      ],
    ],
    [last],
  ];
}

export const suiteNames = ['quick', 'ci', 'release'] as const;
export type SuiteName = (typeof suiteNames)[number];

export function defineSuites(releaseSeed: number): Readonly<Record<SuiteName, Suite>> {
  return { quick: quickSuite, ci: ciSuite, release: defineReleaseSuite(releaseSeed) };
}

export function listParts(suite: Suite): readonly Part[] {
  return suite.flat(2);
}
