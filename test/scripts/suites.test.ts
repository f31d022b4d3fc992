import { expect } from 'chai';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { runProgram, type ProcessResult } from '../../scripts/run-program.js';
import { defineSuites, listParts, type Suite } from '../../scripts/suites.js';
import {
  findTierProblems,
  isReleaseOnly,
  listTestFiles,
  toCompiledPath,
} from '../../scripts/test-files.js';
import { itWithAllCases } from '../support/cases.js';

const listWords = (suite: Suite): readonly string[] =>
  listParts(suite).flatMap(({ command }) => command);

describe('the test suites', () => {
  const { quick, ci, release } = defineSuites(1);
  const wordsOfCi = [...listWords(quick), ...listWords(ci)];

  it('run every test file in CI, except for a fixed list, which the release suite runs', () => {
    expect(findTierProblems(listTestFiles())).to.deep.equal([]);
    // `npm run test:arm64` runs the tests that need an emulator.
    for (const file of listTestFiles().filter((name) => !name.startsWith('arm64/'))) {
      const words = isReleaseOnly(file) ? listWords(release) : wordsOfCi;
      expect(words.includes(toCompiledPath(file)), file).to.equal(true);
    }
  });

  it('run failover, migration under kills and transactions under failures in CI', () => {
    for (const file of ['cluster/failover', 'migration/kills', 'transactions/failures'])
      expect(wordsOfCi).to.include(toCompiledPath(`processes/${file}`));
  });

  it('call `npm test` with all cases in CI, and repeat none of its files there', () => {
    const parts = listParts(ci);
    expect(parts[0]?.command.join(' ')).to.equal('npm --silent test -- --all-cases');
    // One of these parts runs the tests that the others omit, and the other uses a real cluster.
    const files = [...listParts(quick), ...parts]
      .filter(({ name }) => name !== 'redis-server' && name !== 'redis-follower')
      .flatMap(({ command }) => command.filter((word) => word.endsWith('.test.js')));
    expect(files.filter((file, index) => files.indexOf(file) !== index)).to.deep.equal([]);
  });

  it('run each simulator through its test file in CI, and its bulk seeds in the release suite', () => {
    for (const file of [
      'core-sim',
      'node/node-sim',
      'txn/txn-sim',
      'watch/watch-sim',
      'kept-seeds',
    ])
      expect(wordsOfCi).to.include(toCompiledPath(`sim/${file}`));
    expect(wordsOfCi).to.not.include('dist/scripts/sim.js');
    const names = ['raft', 'node', 'txn', 'watch', 'determinism'].map((name) => `sim-${name}`);
    expect(listParts(release).map(({ name }) => name)).to.include.members(names);
    expect(listWords(release)).to.include('--twice');
  });

  it('take a seed only in the release suite', () => {
    const other = defineSuites(2);
    expect([other.quick, other.ci]).to.deep.equal([quick, ci]);
    expect(other.release).to.not.deep.equal(release);
  });

  it('start only programs that the build has written', () => {
    const programs = [...wordsOfCi, ...listWords(release)].filter((word) =>
      /^(\.\/)?dist\//.test(word),
    );
    expect(programs.filter((path) => !existsSync(join(projectRoot, path)))).to.deep.equal([]);
  });

  it('report a test file that belongs to no tier', () => {
    const files = [...listTestFiles(), 'novel/thing'];
    expect(findTierProblems(files)).to.deep.equal(['novel/thing has no tier']);
  });

  itWithAllCases('fail in CI when a test is skipped without being on the allowlist', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const file = join(directory, 'skips.test.mjs');
    writeFileSync(file, "it('needs a program', function () { this.skip(); });");
    const run = (ci: string | undefined): Promise<ProcessResult> =>
      runProgram([process.execPath, 'node_modules/mocha/bin/mocha.js', file], { CI: ci });
    try {
      const [local, inCi] = await Promise.all([run(undefined), run('true')]);
      expect(local).to.include({ code: 0 });
      expect(local.output).to.match(/0 passed, 0 failed, 1 skipped\n$/);
      expect(inCi).to.include({ code: 1 });
      expect(inCi.output).to.match(/allowed-skips.ts: needs a program\n0 passed, 1 failed\n$/);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
