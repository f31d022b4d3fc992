/** Runs `verify.js` and `.ci/run` in a small project, which has the real scripts and its own test files. */
import { expect } from 'chai';
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, dirname, join } from 'node:path';
import {
  costLinePattern,
  createCostRecord,
  keptRecordsMax,
  readCostRecord,
} from '../../scripts/file-costs.js';
import { projectRoot } from '../../scripts/project-root.js';
import { runProgram } from '../../scripts/run-program.js';

/** Each child process of the test files below computes for this much CPU time. */
const childCpuSeconds = 0.8;
const compute = `while (process.cpuUsage().user + process.cpuUsage().system < ${childCpuSeconds * 1e6});`;
/** This program reports that it has computed, and then waits until its input is closed. */
const computeAndWait = `${compute} console.log('done'); process.stdin.resume();`;
const startGrandchild = `child_process.execFileSync(process.execPath, ['-e', ${JSON.stringify(compute)}]);`;

const spawnChild = (program: string): string =>
  `const child = spawn(process.execPath, ['-e', ${JSON.stringify(program)}]);`;

const testsWithChildren = {
  'slots/killed': `${spawnChild(computeAndWait)}
    await once(child.stdout, 'data'); child.kill('SIGKILL'); await once(child, 'exit');`,
  'slots/grandchild': `${spawnChild(startGrandchild)} await once(child, 'exit');`,
  'slots/running': `${spawnChild(computeAndWait)}
    await once(child.stdout, 'data'); for (const one of [child, ...child.stdio]) one.unref();`,
};

describe('a run of a suite', function () {
  this.timeout(600_000);
  let project: string;

  function writeFile(path: string, text: string): void {
    mkdirSync(dirname(join(project, path)), { recursive: true });
    writeFileSync(join(project, path), text, { mode: 0o755 });
  }

  function addTestFile(file: string, body: string): void {
    writeFile(`test/${file}.test.ts`, '');
    writeFile(
      `dist/test/${file}.test.js`,
      `import { spawn } from 'node:child_process'; import { once } from 'node:events';
      it('passes', async () => { ${body} });`,
    );
  }

  /** Runs the project's quick suite, and returns the lines of its output. */
  async function runQuickSuite(...flags: readonly string[]): Promise<readonly string[]> {
    const { code, output } = await runProgram(
      [process.execPath, join(project, 'dist/scripts/verify.js'), 'quick', ...flags],
      { COST_RECORD: undefined },
    );
    expect(code, output).to.equal(0);
    return output.trimEnd().split('\n');
  }

  function listRecords(suite: string): readonly string[] {
    const directory = join(project, '.build/logs/costs', suite);
    return readdirSync(directory)
      .sort()
      .map((name) => join(directory, name));
  }

  beforeEach(() => {
    project = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    for (const path of [
      'package.json',
      '.mocharc.json',
      '.ci/run',
      'dist/scripts',
      'dist/src/config/find-up.js',
    ])
      cpSync(join(projectRoot, path), join(project, path), { recursive: true });
    mkdirSync(join(project, 'dist/test'));
    for (const path of ['node_modules', 'dist/jepsen', 'dist/test/support'])
      symlinkSync(join(projectRoot, path), join(project, path));
  });

  afterEach(() => {
    rmSync(project, { recursive: true });
  });

  it('charges a file with its killed and running children and its grandchildren, and ranks it', async function () {
    if (process.platform !== 'linux') this.skip();
    for (const [file, body] of Object.entries(testsWithChildren)) addTestFile(file, body);
    const lines = await runQuickSuite();
    const costs = listRecords('quick').flatMap(readCostRecord);
    expect(costs.map(({ file }) => file)).to.have.members(Object.keys(testsWithChildren));
    for (const { part, file, cpuSeconds, wallSeconds } of costs) {
      expect(part).to.equal('tests');
      // Linux rounds each of the times down to a hundredth of a second.
      expect(cpuSeconds, file).to.be.above(childCpuSeconds - 0.05);
      expect(wallSeconds, file).to.be.above(0);
    }
    expect(lines.at(-6)).to.match(/^3 test files took \d+ s of CPU/);
    for (const line of lines.slice(-5, -2)) expect(line).to.match(costLinePattern);
    expect(lines.at(-1)).to.equal('3 passed, 0 failed');
  });

  it('has all cases only on request, and keeps the record of the run before it', async () => {
    addTestFile(
      'slots/sized',
      `const { cases } = await import('../support/cases.js'); console.log(cases(50), 'cases');`,
    );
    expect(await runQuickSuite()).to.include('5 cases');
    expect(await runQuickSuite('--all-cases')).to.include('50 cases');
    expect(listRecords('quick').map((path) => readCostRecord(path).length)).to.deep.equal([1, 1]);
  });

  it('in .ci/run copies its record back to the checkout, also after a failure', async function () {
    if (process.platform !== 'linux') this.skip();
    const directory = join(project, '.build/logs/costs/ci');
    const earlier = Array.from({ length: keptRecordsMax }, (_, ms) =>
      createCostRecord(directory, new Date(ms)),
    );
    // This stand-in for npm installs nothing, and its suite writes a record and fails.
    writeFile(
      'bin/npm',
      `#!/bin/sh
      [ "$1" = ci ] && exit 0
      mkdir -p .build/logs/costs/ci && touch .build/logs/costs/ci/2000.jsonl && exit 3`,
    );
    const PATH = [join(project, 'bin'), process.env['PATH']].join(delimiter);
    const result = await runProgram(['bash', join(project, '.ci/run')], { PATH });
    expect(result).to.deep.equal({ code: 3, output: '' });
    expect(listRecords('ci')).to.deep.equal([...earlier.slice(1), join(directory, '2000.jsonl')]);
  });
});
