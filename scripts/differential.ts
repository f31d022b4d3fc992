/**
 * `npm run differential` sends the same random commands to Quorate and to Redis 8, and compares the
 * replies and the final contents. Without `--minutes`, it runs the cases of one seed. With it, it goes
 * on to the following seeds until the time is up. With `--nodes`, the commands go to all nodes in turn.
 * Unless `--case` selects one case, the run ends by taking a final state through every way out of the cluster.
 */
import { randomInt } from 'node:crypto';
import { parseArgs } from 'node:util';
import { generateCases, type Case } from '../test/resp/differential/cases.js';
import { CaseSample } from '../test/resp/differential/final-state.js';
import { findFailures } from '../test/resp/differential/reproduction.js';
import { startServers } from '../test/resp/differential/servers.js';
import { findServer } from '../test/resp/support/real-redis.js';
import { buildCommit } from '../jepsen/build-commit.js';

const usage =
  'usage: npm run differential -- [--minutes NUMBER] [--seed INTEGER [--case NUMBER]] [--nodes NUMBER] [--commit REVISION]';

function exitWith(message: string): never {
  console.error(message);
  process.exit(2);
}

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '0' },
    seed: { type: 'string', default: String(randomInt(2 ** 31)) },
    case: { type: 'string', default: '0' },
    nodes: { type: 'string', default: '1' },
    commit: { type: 'string' },
  },
});
/** The run goes on for this many minutes. With 0, it ends after the first seed. */
const minutes = Number(values.minutes);
/** The run starts with this seed. */
const firstSeed = Number(values.seed);
/** Only the case with this number runs, unless it is 0. */
const onlyCase = Number(values.case);
/** The cluster under test has this many nodes. */
const nodes = Number(values.nodes);
if (!(minutes >= 0) || ![firstSeed, onlyCase, nodes].every(Number.isInteger) || nodes < 1)
  exitWith(usage);

const redisProgram =
  findServer('redis-8') ?? exitWith('Redis 8 is missing: run .ci/install, and set CI_PROGRAMS');
const build = values.commit === undefined ? undefined : buildCommit(values.commit);
if (typeof build === 'string') exitWith(build);

function* selectCases(): Generator<{ readonly name: string; readonly testCase: Case }> {
  const endMs = performance.now() + minutes * 60_000;
  for (let seed = firstSeed; seed === firstSeed || (minutes > 0 && onlyCase === 0); seed++) {
    console.log(`seed ${seed}`);
    let number = 0;
    for (const testCase of generateCases(seed)) {
      if (minutes > 0 && performance.now() > endMs) return;
      if (++number === onlyCase || onlyCase === 0)
        yield { name: `--seed ${seed} --case ${number}`, testCase };
    }
  }
}

const servers = await startServers({
  redisProgram,
  nodes,
  ...(build && { program: build.server }),
});
let [passed, failed] = [0, 0];
const sample = new CaseSample();
try {
  for (const { name, testCase } of selectCases()) {
    const failures = await findFailures(servers.comparison, testCase).catch((cause: unknown) => {
      throw new Error(`${name} did not finish`, { cause });
    });
    if (failures.length === 0) passed++;
    else failed++;
    for (const failure of failures) console.log(`\n${name}: ${failure}`);
    sample.add(testCase);
  }
  if (onlyCase === 0) {
    console.log('ways out');
    const failures = await servers.checkWaysOut({ size: 'full', cases: sample.list() });
    if (failures.length === 0) passed++;
    else failed++;
    for (const failure of failures) console.log(`\n${failure}`);
  }
} finally {
  await servers.stop();
}
console.log(`${servers.comparison.commandCount} commands compared`);
console.log(`${passed} passed, ${failed} failed`);
process.exitCode = failed === 0 && passed > 0 ? 0 : 1;
