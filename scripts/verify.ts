/**
 * `npm run verify`: everything that proves the program, a line for each part when it ends. A part that
 * fails shows the end of what it printed. The last line is `N passed, N failed`.
 *
 * The parts with real processes follow one another, except that the fault injection, which mostly waits, has
 * company. What knows no clock but its own runs beside all of them, on what they leave of the cores.
 */
import { Command, InvalidArgumentError } from 'commander';
import { runProgram } from './run-program.js';

interface Part {
  readonly name: string;
  readonly command: readonly [string, ...string[]];
}

const lowestPriority = ['nice', '-n', '19'] as const;

const nodeSimulation = ['node', 'dist/scripts/sim.js', '--kind', 'node'] as const;

const simulations: readonly Part[] = [
  {
    name: 'simulation',
    command: ['node', 'dist/scripts/sim.js', '--seeds', '5000', '--workers', '2'],
  },
  {
    name: 'nodes',
    command: [...nodeSimulation, '--seed-from', '101', '--seeds', '800', '--workers', '2'],
  },
  {
    name: 'determinism',
    command: [...nodeSimulation, '--seed-from', '1', '--seeds', '100', '--twice'],
  },
].map(({ name, command }) => ({ name, command: [...lowestPriority, ...command] }));

const quickSuites = 'protocol,incr,keyspace,quit,hash';

/** One after the other. The rows of a stage run side by side, and the parts of a row one after the other. */
const stages: readonly (readonly (readonly Part[])[])[] = [
  [
    // As README.md has it. What it builds is built already: it writes nothing that others are reading.
    [{ name: 'tests', command: ['npm', '--silent', 'test'] }],
    // These take about as long as the linter, which uses one core before the first test begins.
    [{ name: 'jepsen', command: ['node', 'dist/jepsen/jepsen.js', '--smoke'] }],
    [
      {
        name: 'redis-suite',
        command: ['node', 'dist/scripts/redis-suite.js', '--only', quickSuites],
      },
    ],
  ],
  // Alone: its checks have limits of time, and one that starves would pass for caught.
  [[{ name: 'mutants', command: ['node', 'dist/scripts/mutants.js', '--slice', 'rota/8'] }]],
  // Alone: its tests have limits of time.
  [[{ name: 'node-versions', command: ['node', 'dist/scripts/node-versions.js'] }]],
  // Alone: its load must be the same from beginning to end.
  [[{ name: 'soak', command: ['node', 'dist/scripts/soak.js', '--minutes', '3'] }]],
];
const parts = [...simulations, ...stages.flat(2)];

/** Number of lines shown of a failed part's output. */
const tailLines = 60;

interface Count {
  readonly passed: number;
  readonly failed: number;
}

/** A part that counts nothing itself counts as one. */
async function runPart({ name, command }: Part): Promise<Count> {
  const begunAt = performance.now();
  const { code, output } = await runProgram(command);
  const lines = output.trimEnd().split('\n');
  const counted = /^(\d+) passed, (\d+) failed/.exec(lines.at(-1) ?? '');
  const own = { passed: Number(counted?.[1] ?? code === 0), failed: Number(counted?.[2] ?? 0) };
  // A part that ends badly has failed, whatever it counted.
  const count = code === 0 ? own : { ...own, failed: Math.max(1, own.failed) };
  const seconds = Math.round((performance.now() - begunAt) / 1000);
  if (code !== 0) console.log(lines.slice(-tailLines).join('\n'));
  const word = code === 0 ? 'ok' : 'FAILED';
  console.log(`${word.padEnd(6)} ${name}, ${seconds} s: ${lines.at(-1) ?? ''}`);
  return count;
}

function chosen(names: string): readonly Part[] {
  return names.split(',').map((name) => {
    const part = parts.find((each) => each.name === name);
    if (part !== undefined) return part;
    throw new InvalidArgumentError(`must be some of ${parts.map((each) => each.name).join(',')}.`);
  });
}

const { only = parts } = new Command('verify')
  .description('Runs everything that proves the program.')
  .option('--only <parts>', parts.map(({ name }) => name).join(','), chosen)
  .parse()
  .opts<{ only?: readonly Part[] }>();

let [passed, failed] = [0, 0];
async function runAll(row: readonly Part[]): Promise<void> {
  for (const part of row.filter((each) => only.includes(each))) {
    const count = await runPart(part);
    passed += count.passed;
    failed += count.failed;
  }
}

async function runStages(): Promise<void> {
  for (const rows of stages) await Promise.all(rows.map(runAll));
}

await Promise.all([runAll(simulations), runStages()]);
console.log(`${passed} passed, ${failed} failed`);
process.exitCode = failed === 0 ? 0 : 1;
