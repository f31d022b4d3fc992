/**
 * Defines the units of each test suite. What `npm test` and CI run follows from the files alone, and only
 * the release suite takes a seed. test/README.md describes the suites.
 */
import { smokeFaults } from '../jepsen/smoke.js';
import type { Environment, NodeInstallation, ProgramUnit, TestUnit, Unit } from './runner/unit.js';
import {
  filterBySource,
  findTier,
  listSystemTests,
  listTestFiles,
  needsSystem,
  toCompiledPath,
} from './test-files.js';

/** These patterns select the tests that start a real Redis, which `npm test` must not need, and all others. */
const titlesWithRedis = 'redis-server';
const titlesWithoutRedis = '^(?![^]*redis-server)';

export function defineTests(file: string, environment: Environment = {}): TestUnit {
  return { kind: 'tests', name: file, path: toCompiledPath(file), environment };
}

/** Runs a file as `npm test` does: without a real Redis, and by default with a tenth of its cases. */
export function defineQuickTests(file: string, hasAllCases: boolean): TestUnit {
  const environment = { TEST_CASES: hasAllCases ? '1' : '0.1' };
  return { ...defineTests(file, environment), titles: titlesWithoutRedis };
}

export function defineProgram(name: string, command: ProgramUnit['command']): ProgramUnit {
  return { kind: 'program', name, command, environment: {} };
}

/** `line` is the path of a script in `dist/`, without `.js`, and its arguments. */
function defineScript(name: string, line: string): ProgramUnit {
  const [script = '', ...args] = line.split(' ');
  return defineProgram(name, ['node', `dist/${script}.js`, ...args]);
}

/** Defines `count` units that share one job. They are numbered from 1. */
function defineSlices(
  name: string,
  count: number,
  format: (index: number) => string,
): ProgramUnit[] {
  return Array.from({ length: count }, (_, index) =>
    defineScript(`${name}/${index + 1}`, format(index)),
  );
}

/** The `txn` run has migrations, so it also gets a read replica, priorities and continuous verification. */
function defineJepsen(workload: string, seed: number): Unit {
  const extras = workload === 'txn' ? ' --readers 1 --priorities --verify' : '';
  const line = `jepsen/jepsen --smoke --workload ${workload} --seed ${seed}${extras}`;
  return defineScript(`faults/${workload}`, line);
}

const defineRedisSuite = (mode: string, flags = ''): Unit =>
  defineScript(`redis-suite/${mode}`, `scripts/redis-suite --mode ${mode}${flags}`);

const listQuickFiles = (): readonly string[] =>
  listTestFiles().filter((file) => findTier(file) === 'quick');

/** These units are the same in CI and in the release suite. */
function defineChecks(): readonly Unit[] {
  const commandTests = filterBySource(listQuickFiles(), /\/(expect-replies|random-commands)\.js/);
  return [
    // The flag skips the build, which would replace files under the running tests.
    defineProgram('check', ['npm', 'run', '--silent', '--ignore-scripts', 'check']),
    // This unit sends the tests of the Redis commands through a real node that does not lead.
    defineProgram('redis-follower', [
      'node',
      'node_modules/mocha/bin/mocha.js',
      '--require',
      './dist/test/resp/support/through-follower.js',
      ...commandTests.filter((file) => file.startsWith('resp/')).map(toCompiledPath),
    ]),
  ];
}

export function defineQuickSuite(hasAllCases: boolean): readonly Unit[] {
  return listQuickFiles().map((file) => defineQuickTests(file, hasAllCases));
}

/** CI begins with this unit, and then runs those of `defineCiSuite`. */
export const npmTest = defineProgram('npm-test', ['npm', '--silent', 'test', '--', '--all-cases']);

/**
 * `npm test` has built the CLI's code cache for the runner's Node.js. With another version, every command
 * would start slowly and no test would use the cache, so this unit builds it again before the others.
 */
export const defineCodeCache = (node: NodeInstallation): Unit => ({
  ...defineScript('code-cache', 'scripts/bundle-cli'),
  node,
});

/** Defines all that `npm test -- --all-cases` leaves out. All but the demo run on `node`, if it is given. */
export function defineCiSuite(node?: NodeInstallation): readonly Unit[] {
  const units = [
    ...defineChecks(),
    ...listTestFiles()
      .filter((file) => findTier(file) !== 'quick' && !needsSystem(file))
      .map((file) => defineTests(file)),
    ...filterBySource(listQuickFiles(), /redis-server/).map((file) => ({
      ...defineTests(file),
      name: `redis-server/${file}`,
      titles: titlesWithRedis,
    })),
    defineRedisSuite('cluster', ' --only protocol,incr,keyspace,quit'),
    defineRedisSuite('database', ' --only stream,stream-cgroups,scripting'),
    defineRedisSuite('sharded', ' --only keyspace,multi,sort,scripting'),
    defineJepsen('txn', 1),
  ];
  return [
    defineScript('demo', 'src/cli/quorate demo'),
    ...units.map((unit) => ({ ...unit, ...(node && { node }) })),
  ];
}

function defineSimulations(seed: number): readonly Unit[] {
  const seedsPerUnit = { core: 1000, node: 50, txn: 20, watch: 20, operator: 50 };
  return [
    ...Object.entries(seedsPerUnit).flatMap(([kind, seeds]) =>
      defineSlices(
        `seeds/${kind}`,
        2,
        (index) =>
          `scripts/sim --kind ${kind} --seed-from ${seed + index * seeds} --seeds ${seeds}`,
      ),
    ),
    defineScript('seeds/twice', `scripts/sim --kind node --seed-from ${seed} --seeds 8 --twice`),
    defineScript(
      'seeds/operator-twice',
      `scripts/sim --kind operator --seed-from ${seed} --seeds 4 --twice`,
    ),
  ];
}

const mutantSlices = 20;
/**
 * At their full size, these files run alone, because slow cores that other units share can exceed a time limit:
 * that of a node for a script of 50,000 keys, or the 30 s for which BullMQ locks a job while all slots migrate.
 */
const filesWithTimeLimits = new Set([
  'processes/applications/backlogs',
  'processes/applications/bullmq',
  'processes/transactions/failures',
]);

/** Defines every test file at its full size and with `seed`, and the long checks. */
export function defineReleaseSuite(seed: number): readonly Unit[] {
  const environment = { FULL_SIZES: '1', PROPERTY_SEED: String(seed) };
  // The soak test needs a constant load, a check that times out would count as having caught its
  // mutant, the emulator is slow, and a test of the deployment files runs up to nine services.
  const aloneUnits = [
    defineScript('soak-test', 'scripts/soak --minutes 60'),
    ...defineSlices(
      'mutant-slices',
      mutantSlices,
      (index) => `scripts/mutants --slice ${index + 1}/${mutantSlices}`,
    ),
    defineScript('arm64', 'scripts/arm64/run'),
    ...listSystemTests().map((name) =>
      defineScript(`system/${name}`, `scripts/system/run ${name}`),
    ),
  ];
  return [
    ...defineChecks(),
    // A file that needs an emulator or a sandbox is run by the unit that prepares it.
    ...listTestFiles()
      .filter((file) => !needsSystem(file))
      .map((file) => ({
        ...defineTests(file, environment),
        needsWholeMachine: filesWithTimeLimits.has(file),
      })),
    ...['cluster', 'database', 'sharded'].map((mode) => defineRedisSuite(mode)),
    ...[...smokeFaults.keys()].map((workload) => defineJepsen(workload, seed)),
    ...['22', '24', '26'].map((major) =>
      defineScript(`node-versions/${major}`, `scripts/node-versions ${major}`),
    ),
    // Five minutes are over long before a run has used a thousand seeds.
    ...defineSlices(
      'differential',
      6,
      (index) => `scripts/differential --minutes 5 --seed ${seed + 1000 * index}`,
    ),
    defineScript('fuzz', `scripts/fuzz --minutes 2 --seed ${seed}`),
    ...defineSimulations(seed),
    ...aloneUnits.map((unit) => ({ ...unit, needsWholeMachine: true })),
  ];
}
