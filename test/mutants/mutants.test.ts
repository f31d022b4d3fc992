/** Checks that each mutant still fits the source. `npm run mutants` checks that tests catch it. */
import { expect } from 'chai';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { allMutants } from '../../scripts/mutants/all-mutants.js';
import { readMutatedSource } from '../../scripts/mutants/mutant.js';
import { compileMutant } from '../../scripts/mutants/workplace.js';
import { projectRoot } from '../../scripts/project-root.js';

describe('the mutants', () => {
  it('are at least 80, each with a unique name and description', () => {
    const judged = allMutants.filter(({ equivalent }) => equivalent === undefined);
    expect(judged.length).to.be.at.least(80);
    expect(new Set(allMutants.map(({ name }) => name)).size).to.equal(allMutants.length);
    expect(new Set(allMutants.map(({ breaks }) => breaks)).size).to.equal(allMutants.length);
    for (const { name } of allMutants) expect(name).to.match(/^[a-z]+(-[a-z]+)*$/);
  });

  it('are all in the list that the runner uses', () => {
    const directory = join(projectRoot, 'scripts/mutants');
    const list = readFileSync(join(directory, 'all-mutants.ts'), 'utf8');
    const files = readdirSync(directory).filter((file) => /^(?!all-).*-mutants\.ts$/.test(file));
    expect(files).to.include('raft-mutants.ts');
    expect(files.filter((file) => !list.includes(`./${file.slice(0, -2)}js`))).to.deep.equal([]);
  });

  it('match exactly one place in the source, and stay valid TypeScript', function () {
    this.timeout(600_000);
    for (const mutant of allMutants) expect(compileMutant(mutant)).to.be.a('string');
  });

  it('name existing checks', () => {
    for (const { name, checks, equivalent } of allMutants) {
      if (equivalent === undefined) expect(checks, name).to.not.deep.equal([]);
      for (const check of checks) {
        if (check.kind !== 'tests') continue;
        for (const file of check.files)
          expect(existsSync(join(projectRoot, 'test', `${file}.test.ts`)), file).to.equal(true);
      }
    }
  });

  it('are refused if their text is missing, occurs twice, or does not change', () => {
    const bug = { name: 'a-bug', breaks: '', file: 'src/config/find-up.ts' };
    const place = { find: 'return candidate', replace: '' };
    expect(() => readMutatedSource({ ...bug, ...place, find: 'no such text' })).to.throw(/not in/);
    expect(() => readMutatedSource({ ...bug, ...place, find: 'directory' })).to.throw(
      /more than once/,
    );
    const same = "from 'node:path'";
    expect(() => readMutatedSource({ ...bug, find: same, replace: same })).to.throw(
      /changes nothing/,
    );
    const text = readMutatedSource({ ...bug, find: same, replace: "from 'elsewhere'" });
    expect(text).to.include("import { dirname, join } from 'elsewhere';");
  });
});
