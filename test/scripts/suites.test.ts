import { expect } from 'chai';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { runProgram, type ProcessResult } from '../../scripts/run-program.js';
import { matchesName, type Unit } from '../../scripts/runner/unit.js';
import {
  defineCiSuite,
  defineQuickSuite,
  defineReleaseSuite,
  npmTest,
} from '../../scripts/suites.js';
import {
  filterBySource,
  listSystemTests,
  listTestFiles,
  needsSystem,
  tierPatterns,
  toCompiledPath,
} from '../../scripts/test-files.js';
import { itWithAllCases } from '../support/cases.js';

const listWords = (units: readonly Unit[]): readonly string[] =>
  units.flatMap((unit) => (unit.kind === 'tests' ? unit.path : unit.command));

describe('the test suites', () => {
  const files = listTestFiles();
  const systemFiles = listSystemTests().map((name) => `system/${name}`);
  const ci = [...defineQuickSuite(true), ...defineCiSuite()];
  const release = defineReleaseSuite(1);

  it('run every test of every file exactly once in CI, unless the file needs a whole system', () => {
    expect(npmTest.command.join(' ')).to.equal('npm --silent test -- --all-cases');
    expect(files.filter(needsSystem)).to.deep.equal(['arm64/nodes', ...systemFiles]);
    const testUnits = ci.filter((unit) => unit.kind === 'tests');
    const usesRedis = new Set(filterBySource(files, /redis-server/));
    for (const file of files.filter((name) => !needsSystem(name))) {
      const units = testUnits.filter(({ path }) => path === toCompiledPath(file));
      for (const title of ['any title', ...(usesRedis.has(file) ? ['a\nredis-server b'] : [])])
        expect(
          units.filter(({ titles = '' }) => new RegExp(titles).test(title)),
          file,
        ).to.have.length(1);
    }
  });

  it('run every file at its full size and with the seed in the release suite', () => {
    const units = release.filter((unit) => unit.kind === 'tests');
    expect(units.map(({ name }) => name)).to.deep.equal(files.filter((file) => !needsSystem(file)));
    for (const { environment } of units)
      expect(environment).to.deep.equal({ FULL_SIZES: '1', PROPERTY_SEED: '1' });
    expect(release.map(({ name }) => name)).to.include.members([
      'arm64',
      'node-versions/26',
      'soak-test',
      ...systemFiles,
    ]);
  });

  it('run a file alone only at its full size, and only if it comes near a time limit', () => {
    const listAloneFiles = (units: readonly Unit[]): readonly string[] =>
      units
        .filter((unit) => unit.kind === 'tests' && unit.needsWholeMachine)
        .map(({ name }) => name);
    expect(listAloneFiles(ci)).to.deep.equal([]);
    expect(listAloneFiles(release)).to.deep.equal([
      'processes/applications/backlogs',
      'processes/applications/bullmq',
      'processes/transactions/failures',
    ]);
  });

  it('leave the bulk seeds of the simulators to the release suite', () => {
    expect(listWords(ci)).to.not.include('dist/scripts/sim.js');
    expect(listWords(release)).to.include.members(['core', 'node', 'txn', 'watch', '--twice']);
  });

  it('give each unit its own name, which does not depend on the seed', () => {
    const listNames = (units: readonly Unit[]): readonly string[] => units.map(({ name }) => name);
    for (const units of [ci, release])
      expect(new Set(listNames(units)).size).to.equal(units.length);
    expect(listNames(defineReleaseSuite(2))).to.deep.equal(listNames(release));
  });

  it('start only programs that the build has written', () => {
    const programs = listWords([...ci, ...release]).filter((word) => /^(\.\/)?dist\//.test(word));
    expect(programs.filter((path) => !existsSync(join(projectRoot, path)))).to.deep.equal([]);
  });

  it('assign tiers only to files that exist', () => {
    const unused = tierPatterns.filter(
      (pattern) => !files.some((file) => matchesName(pattern, file)),
    );
    expect(unused).to.deep.equal([]);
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
