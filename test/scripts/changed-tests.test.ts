import { expect } from 'chai';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { readModules, selectTestFiles, testsBySource } from '../../scripts/runner/changed-tests.js';
import { matchesName } from '../../scripts/runner/unit.js';
import { listTestFiles } from '../../scripts/test-files.js';

describe('the tests of a change', () => {
  let modules: ReadonlyMap<string, string>;
  const select = (...paths: readonly string[]): readonly string[] =>
    selectTestFiles(paths, modules);

  before(() => {
    modules = readModules();
  });

  it('are the quick files that import it, directly or not, and the servers of its directory', () => {
    const files = select('src/backup/format/point-file.ts');
    expect(files).to.include.members([
      'backup/points/merge',
      'processes/points/damage',
      'mutants/mutants',
    ]);
    for (const file of ['raft/scenarios', 'processes/cluster/failover', 'sim/node/restore-points'])
      expect(files).to.not.include(file);
  });

  it('include the files with servers that use changed test code, also in a child process', () => {
    expect(select('test/processes/support/node-host.ts')).to.include('processes/cluster/failover');
    expect(select('test/processes/points/damage.test.ts')).to.deep.equal([
      'processes/points/damage',
    ]);
  });

  it('include the files that read a changed data file', () => {
    expect(select('test/sim/node-seeds.txt')).to.include('sim/kept-seeds');
    expect(select(join('test/raft/scenarios', 'x'.repeat(20)))).to.include('raft/scenarios');
  });

  it('are all quick files if the dependencies change, and none if nothing does', () => {
    expect(select('package-lock.json')).to.include.members(['raft/scenarios', 'slots/slot']);
    expect(select('test/support/reporter.ts')).to.include('slots/slot');
    expect(select()).to.deep.equal([]);
  });

  it('come from a table whose directories and tests exist', () => {
    const files = listTestFiles();
    for (const [source, patterns] of Object.entries(testsBySource)) {
      expect(existsSync(join(projectRoot, source)), source).to.equal(true);
      for (const pattern of patterns)
        expect(
          files.some((file) => matchesName(pattern, file)),
          pattern,
        ).to.equal(true);
    }
  });
});
