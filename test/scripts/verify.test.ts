/** Runs `verify.js` and `.ci/run` in a small project, which has the real scripts and its own test files. */
import { expect } from 'chai';
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import {
  appendFileSync,
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { projectRoot } from '../../scripts/project-root.js';
import { runProgram, type ProcessResult } from '../../scripts/run-program.js';
import { ResultLog, type Result } from '../../scripts/runner/results.js';

/** The runner under test must not inherit the settings of the suite that runs this file. */
const ownSettings = {
  RESULTS_DIRECTORY: undefined,
  CI: undefined,
  FULL_SIZES: undefined,
  PROPERTY_SEED: undefined,
  TEST_CASES: undefined,
};
/** Each child process of the test files below computes for this much CPU time. */
const childCpuSeconds = 0.4;
const compute = `while (process.cpuUsage().user + process.cpuUsage().system < ${childCpuSeconds * 1e6});`;
/** This program reports that it has computed, and then waits until its input is closed. */
const computeAndWait = `${compute} console.log('done'); process.stdin.resume();`;
const startGrandchild = `child_process.execFileSync(process.execPath, ['-e', ${JSON.stringify(compute)}]);`;
const spawnChild = (program: string): string =>
  `const child = spawn(process.execPath, ['-e', ${JSON.stringify(program)}]);`;
/** Until the file `go` exists, a test with this body starts a process, and waits forever. */
const hang = `if (fs.existsSync('.build/go')) return;
  ${spawnChild('setInterval(() => {}, 1000)')}
  fs.writeFileSync('.build/pid.new', String(child.pid)); fs.renameSync('.build/pid.new', '.build/pid');
  await new Promise(() => {});`;

let project: string;

function writeFile(path: string, text: string): void {
  mkdirSync(dirname(join(project, path)), { recursive: true });
  writeFileSync(join(project, path), text, { mode: 0o755 });
}

/** Adds a test file with one test, which first notes in `.build/ran` that it runs. */
function addTestFile(file: string, body = ''): void {
  writeFile(`test/${file}.test.ts`, '');
  writeFile(
    `dist/test/${file}.test.js`,
    `import { spawn } from 'node:child_process'; import { once } from 'node:events'; import fs from 'node:fs';
    it('passes', async () => { fs.appendFileSync('.build/ran', '${file} '); ${body} }).timeout(0);`,
  );
}

/** Returns the files that have run since the last call. */
function takeRunFiles(): readonly string[] {
  const path = join(project, '.build/ran');
  const files = existsSync(path) ? readFileSync(path, 'utf8').trim().split(' ') : [];
  rmSync(path, { force: true });
  return files.sort();
}

const locateRunner = (): string => join(project, 'dist/scripts/verify.js');
const readResults = (): readonly Result[] =>
  new ResultLog(join(project, '.build/results.jsonl')).read();

function runGit(...args: readonly string[]): void {
  execFileSync('git', ['-c', 'user.name=test', '-c', 'user.email=test@localhost', ...args], {
    cwd: project,
  });
}

async function verify(
  line: string | readonly string[],
  code: number,
  variables: NodeJS.ProcessEnv = {},
): Promise<string> {
  const args = typeof line === 'string' ? line.split(' ') : line;
  const result = await runProgram([process.execPath, locateRunner(), ...args], {
    ...ownSettings,
    ...variables,
  });
  expect(result.code, result.output).to.equal(code);
  return result.output;
}

async function waitUntil(what: string, isDone: () => boolean): Promise<void> {
  for (const deadline = performance.now() + 120_000; !isDone(); await sleep(20))
    if (performance.now() > deadline) throw new Error(`timed out until ${what}`);
}

/** A process that nobody has waited for stays in the table of processes, but has no command line. */
function isAlive(pid: string): boolean {
  return spawnSync('cat', [`/proc/${pid}/cmdline`], { encoding: 'utf8' }).stdout.includes(
    'setInterval',
  );
}

function useSmallProject(): void {
  beforeEach(() => {
    project = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    // The scripts find their project through find-up.js, so that must be a copy too.
    for (const path of [
      'package.json',
      '.mocharc.json',
      '.ci/run',
      'dist/scripts',
      'dist/src/config/find-up.js',
    ])
      cpSync(join(projectRoot, path), join(project, path), {
        recursive: true,
        filter: (from) => !/\.(map|d\.ts)$|\/scripts\/(bench|mutants)$/.test(from),
      });
    writeFile('.gitignore', 'node_modules\ndist\n.build\n');
    mkdirSync(join(project, 'dist/test'));
    for (const path of [
      'node_modules',
      'dist/src/node',
      'dist/src/runtime',
      'dist/src/testing',
      'dist/jepsen',
      'dist/test/support',
    ])
      symlinkSync(join(projectRoot, path), join(project, path));
    runGit('init', '--quiet', '--initial-branch=main');
  });

  afterEach(() => {
    rmSync(project, { recursive: true });
  });
}

describe('a run of a suite', function () {
  this.timeout(600_000);
  useSmallProject();

  it('charges a file with its killed and running children and its grandchildren, and ranks it', async function () {
    if (process.platform !== 'linux') this.skip();
    addTestFile(
      'slots/killed',
      `${spawnChild(computeAndWait)}
      await once(child.stdout, 'data'); child.kill('SIGKILL'); await once(child, 'exit');`,
    );
    addTestFile('slots/grandchild', `${spawnChild(startGrandchild)} await once(child, 'exit');`);
    addTestFile('slots/running', `${spawnChild(computeAndWait)} await once(child.stdout, 'data');`);
    const output = await verify('quick', 0);
    expect(readResults()).to.have.length(3);
    // Linux rounds each of the times down to a hundredth of a second.
    for (const { unit, cpuSeconds } of readResults())
      expect(cpuSeconds, unit).to.be.above(childCpuSeconds - 0.05);
    expect(output).to.match(
      /expensive units:\n( +[\d.]+ s CPU .*\n){3}3 units took .*\n3 passed, 0 failed\n$/,
    );
  });

  it('has all cases only on request, and full sizes and its seed only in the release suite', async () => {
    addTestFile(
      'slots/sized',
      `const { cases, isFullSize } = await import('../support/cases.js');
      console.log(cases(50), 'cases', isFullSize, process.env.PROPERTY_SEED);`,
    );
    const readLog = (suite: string): string =>
      readFileSync(join(project, `.build/logs/${suite}/slots/sized.log`), 'utf8');
    await verify('quick', 0);
    expect(readLog('quick')).to.include('5 cases false undefined');
    await verify('quick --all-cases', 0);
    expect(readLog('quick')).to.include('50 cases false undefined');
    await verify('release --only slots --seed 7', 0);
    expect(readLog('release')).to.include('50 cases true 7');
  });

  it('fails a file that fails, does not load, or ends its process, and still runs the others', async () => {
    addTestFile('slots/fails', `throw new Error('the reason');`);
    addTestFile('slots/exits', `console.log('9 passed, 0 failed'); process.exit(0);`);
    addTestFile(
      'slots/rejects',
      `void Promise.reject(new Error('late')); await new Promise(setImmediate);`,
    );
    addTestFile('slots/broken', 'not JavaScript');
    addTestFile('slots/passes');
    const output = await verify('quick --jobs 1', 1);
    expect(output).to.include('the reason').and.include('SyntaxError');
    const failed = readResults().filter((result) => result.failed > 0);
    expect(failed.map(({ unit }) => unit)).to.have.members([
      'slots/fails',
      'slots/exits',
      'slots/rejects',
      'slots/broken',
    ]);
    // Mocha can count the unhandled rejection twice.
    expect(output).to.match(/\n(FAILED .*\n){4}\d passed, [45] failed\n$/);
  });

  it('calls `npm test` first in CI, adds up its counts, and fails if the setup does', async () => {
    addTestFile('processes/one');
    writeFile(
      'bin/npm',
      `#!/bin/sh\n'${process.execPath}' -e '${compute}'; echo '40 passed, 0 failed'`,
    );
    writeFile('setup', 'exit 5');
    const PATH = [join(project, 'bin'), process.env['PATH']].join(delimiter);
    expect(await verify('ci --only npm-test,processes', 0, { PATH })).to.match(
      /\n41 passed, 0 failed\n$/,
    );
    expect(readResults().map(({ unit }) => unit)).to.deep.equal(['npm-test', 'processes/one']);
    expect(readResults()[0]?.cpuSeconds).to.be.above(childCpuSeconds - 0.05);
    expect(await verify('ci --only processes --setup setup', 1)).to.match(
      /FAILED .* setup\n1 passed, 1 failed\n$/,
    );
  });

  it('records the costs of the last run of CI, and keeps the old cost of a unit that has failed', async () => {
    for (const file of ['slots/a', 'slots/b', 'processes/c', 'processes/d', 'processes/failed'])
      addTestFile(file);
    const recordCosts = (): Promise<ProcessResult> =>
      runProgram([process.execPath, join(project, 'dist/scripts/record-costs.js')]);
    const costsFile = 'scripts/runner/costs.txt';
    writeFile(costsFile, '7.0 s CPU 8.0 s wall processes/failed\n9.0 s CPU 9.0 s wall deleted\n');
    expect(await recordCosts()).to.include({ code: 1 });

    const log = new ResultLog(join(project, '.build/results.jsonl'));
    const common = { source: undefined, seed: 1, node: '', passed: 1, skipped: 0 };
    for (const [minute, suite, unit, cpuSeconds, wallSeconds, failed] of [
      [0, 'ci', 'processes/failed', 99, 99, 0],
      [2, 'quick', 'slots/a', 2, 2, 0],
      [2, 'quick', 'slots/b', 1, 3, 0],
      [3, 'ci', 'npm-test', 3, 120, 0],
      [4, 'ci', 'processes/c', 5, 5, 0],
      [4, 'ci', 'processes/d', 4, 12_345.67, 0],
      [4, 'ci', 'processes/failed', 1, 1, 1],
      [5, 'quick', 'slots/a', 99, 99, 0],
      [6, 'release', 'processes/c', 99, 99, 0],
    ] as const) {
      const time = new Date(minute * 60_000).toISOString();
      log.append({ ...common, time, suite, unit, cpuSeconds, wallSeconds, failed });
    }
    expect(await recordCosts()).to.include({ code: 0 });
    expect(readFileSync(join(project, costsFile), 'utf8').split('\n')).to.deep.equal([
      '    7.0 s CPU     8.0 s wall  processes/failed',
      '    5.0 s CPU     5.0 s wall  processes/c',
      '    4.0 s CPU 12345.7 s wall  processes/d',
      '    2.0 s CPU     2.0 s wall  slots/a',
      '    1.0 s CPU     3.0 s wall  slots/b',
      '',
    ]);
  });

  it('refuses to resume CI, and a name that matches no unit', async () => {
    addTestFile('processes/one');
    expect(await verify('ci --resume', 2)).to.include('only the release suite takes --resume');
    expect(await verify('ci --only processes/on', 2)).to.include('has no unit processes/on');
    expect(takeRunFiles()).to.deep.equal([]);
  });

  it('runs the changed and the named files in the suite "changed"', async () => {
    for (const file of ['slots/old', 'slots/edited', 'processes/named', 'processes/other'])
      addTestFile(file);
    runGit('add', '.');
    runGit('commit', '--quiet', '--message=base');
    runGit('switch', '--quiet', '--create', 'topic');
    writeFile('test/slots/edited.test.ts', '// edited');
    runGit('commit', '--quiet', '--all', '--message=edit');
    addTestFile('slots/new');
    await verify('changed test/processes/named.test.ts', 0);
    expect(takeRunFiles()).to.deep.equal(['processes/named', 'slots/edited', 'slots/new']);
  });

  it('runs all but `npm test` and the demo on the Node.js of --node, after building its code cache', async () => {
    // This stand-in for another version marks the processes that it starts.
    writeFile(
      'other/node',
      `#!/bin/sh\n[ "$1" = --version ] && echo v99.0.0 && exit\nIS_OTHER=yes exec '${process.execPath}' "$@"`,
    );
    const note = (name: string): string =>
      `fs.appendFileSync('.build/nodes', '${name} ' + (process.env.IS_OTHER ?? 'no') + '\\n');`;
    writeFile(
      'bin/npm',
      `#!/usr/bin/env node\nimport('node:fs').then((fs) => { ${note('npm')} });`,
    );
    writeFile('dist/scripts/bundle-cli.js', `import fs from 'node:fs'; ${note('cache')}`);
    writeFile('dist/src/cli/quorate.js', `import fs from 'node:fs'; ${note('demo')}`);
    addTestFile('processes/one', note('file'));
    const PATH = [join(project, 'bin'), process.env['PATH']].join(delimiter);
    const flag = `--node=${join(project, 'other')}`;
    await verify(['ci', '--only=npm-test,demo,check,processes', flag], 0, { PATH });
    const [first, second, ...rest] = readFileSync(join(project, '.build/nodes'), 'utf8')
      .trim()
      .split('\n');
    expect([first, second]).to.deep.equal(['npm no', 'cache yes']);
    expect(rest).to.have.members(['demo no', 'npm yes', 'file yes']);
    const others = readResults().filter(({ node }) => node === 'v99.0.0');
    expect(others.map(({ unit }) => unit)).to.have.members([
      'code-cache',
      'check',
      'processes/one',
    ]);
    expect(await verify(['ci', `--node=${project}`], 2)).to.include('must have a program "node"');
    expect(await verify(['release', flag], 2)).to.include('only the suite ci takes --node');
  });

  it('in .ci/run gets Node.js 24 if it can, writes its results to the checkout, and keeps its exit code', async function () {
    if (process.platform !== 'linux') this.skip();
    // These stand-ins install nothing, and the suite fails.
    writeFile(
      'bin/npm',
      '#!/bin/sh\n[ "$1" = ci ] && exit 0\necho "$RESULTS_DIRECTORY $*" && exit 3',
    );
    const PATH = [join(project, 'bin'), process.env['PATH']].join(delimiter);
    const runCi = async (installerCode: number): Promise<string> => {
      writeFile('bin/micromamba', `#!/bin/sh\nexit ${installerCode}`);
      const { code, output } = await runProgram(['bash', join(project, '.ci/run')], { PATH });
      expect(code, output).to.equal(3);
      return output.replace(/\/tmp\/ci\.\w+\/bin/, 'DIRECTORY');
    };
    const call = `${join(project, '.build')} run --silent verify -- --setup .ci/install`;
    expect(await runCi(0)).to.equal(`${call} --node DIRECTORY\n`);
    expect(await runCi(1))
      .to.include('could not install Node.js 24')
      .and.include(`${call}\n`);
  });
});

describe('the release suite', function () {
  this.timeout(600_000);
  useSmallProject();

  for (const signal of ['SIGKILL', 'SIGINT'] as const)
    it(`leaves no process behind after ${signal}, and resumes where it has stopped`, async function () {
      if (process.platform !== 'linux') this.skip();
      addTestFile('slots/first');
      addTestFile('slots/second', hang);
      const env = { ...process.env, ...ownSettings };
      const runner = spawn(process.execPath, [locateRunner(), 'release', '--only', 'slots'], {
        env,
        stdio: 'ignore',
      });
      const exited = once(runner, 'exit');
      const pidFile = join(project, '.build/pid');
      const resultFile = join(project, '.build/results.jsonl');
      try {
        await waitUntil(
          'one file has passed, and one hangs',
          () =>
            existsSync(pidFile) &&
            existsSync(resultFile) &&
            readFileSync(resultFile, 'utf8') !== '',
        );
        expect(isAlive(readFileSync(pidFile, 'utf8'))).to.equal(true);
      } finally {
        runner.kill(signal);
      }
      expect((await exited)[0]).to.equal(signal === 'SIGINT' ? 3 : null);
      await waitUntil("the test's child has gone", () => !isAlive(readFileSync(pidFile, 'utf8')));
      expect(takeRunFiles()).to.deep.equal(['slots/first', 'slots/second']);
      // A power failure has also left half of a line.
      appendFileSync(resultFile, '{"unit":"slots/second","passed":1,"fai');
      writeFile('.build/go', '');
      expect(await verify('release --only slots --resume', 0)).to.match(/\n2 passed, 0 failed\n$/);
      expect(takeRunFiles()).to.deep.equal(['slots/second']);
      const [first, second] = readResults();
      expect(second).to.include({ unit: 'slots/second', seed: first?.seed, source: first?.source });
    });

  it('refuses the results of other source files, seeds, versions of Node.js and suites', async () => {
    addTestFile('slots/one');
    const expectRun = async (flags: string, files: readonly string[]): Promise<string> => {
      const output = await verify(`release --only slots ${flags}`, 0);
      expect(takeRunFiles(), output).to.deep.equal(files);
      return output;
    };
    await verify('quick --all-cases', 0);
    takeRunFiles();
    await expectRun('--resume --seed 1', ['slots/one']);
    await expectRun('--resume', []);
    await expectRun('--seed 1', ['slots/one']);
    await expectRun('--resume --seed 2', ['slots/one']);
    writeFile('docs/page.md', 'a new file');
    expect(await expectRun('--resume --seed 2', ['slots/one'])).to.include(
      'ignoring 3 results of other source files',
    );
    writeFile('docs/page.md', 'a new text');
    await expectRun('--resume --seed 2', ['slots/one']);
    writeFile(
      '.build/results.jsonl',
      `${JSON.stringify({ ...readResults().at(-1), node: 'v18.0.0' })}\n`,
    );
    await expectRun('--resume --seed 2', ['slots/one']);
  });

  it('resumes the run that has come furthest, and not a later one of a single unit', async () => {
    for (const file of ['slots/one', 'slots/two']) addTestFile(file);
    await verify('release --only slots --seed 5', 0);
    await verify('release --only slots/one', 0);
    expect(await verify('release --only slots --resume', 0)).to.match(
      /seed 5,.*\nresuming after 2 /,
    );
  });

  it('has all cases and fails a skipped test, whatever variables it inherits', async () => {
    addTestFile('slots/all', `if (process.env.TEST_CASES !== '1') throw new Error('too few');`);
    addTestFile('slots/skips');
    writeFile(
      'dist/test/slots/skips.test.js',
      `it('needs a program', function () { this.skip(); });`,
    );
    expect(await verify('release --only slots', 1, { TEST_CASES: '0.1' })).to.match(
      /skips\n1 passed, 1 failed\n$/,
    );
  });

  it('repeats a failed unit, and warns if it then passes', async () => {
    addTestFile('slots/flaky', `fs.readFileSync('.build/go');`);
    await verify('release --only slots', 1);
    writeFile('.build/go', '');
    expect(await verify('release --only slots --resume', 0)).to.include(
      'slots/flaky has passed, but it failed earlier',
    );
  });

  it('records nothing once a source file has changed during the run', async () => {
    addTestFile('slots/edits', `fs.writeFileSync('README.md', 'edited');`);
    expect(await verify('release --only slots', 3)).to.include('the source files have changed');
    expect(readResults()).to.deep.equal([]);
  });

  it('starts no unit after its minutes, and is green only when every unit has passed', async () => {
    addTestFile('slots/one');
    expect(await verify('release --only slots --seed 1', 0)).to.not.include(
      'units have passed for',
    );
    const others = (await verify('release --list', 0))
      .trimEnd()
      .split('\n')
      .filter((name) => name !== 'slots/one');
    expect(await verify('release --resume --minutes 0', 3)).to.include(
      `continue with --resume\n1 passed, 0 failed, ${others.length} units not run\n`,
    );
    const [result] = readResults();
    const log = new ResultLog(join(project, '.build/results.jsonl'));
    for (const unit of others) if (result !== undefined) log.append({ ...result, unit });
    expect(await verify('release --resume', 0)).to.include(
      `all ${others.length + 1} units have passed for source ${result?.source}`,
    );
  });
});
