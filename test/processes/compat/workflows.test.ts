import { spawnSync } from 'node:child_process';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../../scripts/project-root.js';
import { runProgram } from '../../../scripts/run-program.js';

describe('the GitHub workflows', () => {
  it('pass actionlint', async function () {
    if (spawnSync('actionlint', ['-version']).status !== 0) this.skip();
    const directory = join(projectRoot, '.github/workflows');
    const files = readdirSync(directory).map((name) => join(directory, name));
    expect(await runProgram(['actionlint', ...files])).to.deep.equal({ code: 0, output: '' });
  });
});
