import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { countProblems } from '../../src/overview/problems.js';

describe('the kinds of problems', () => {
  it('are all named in the guide to monitoring', () => {
    const guide = readFileSync(join(projectRoot, 'docs/operate/monitoring.md'), 'utf8');
    const missing = countProblems([]).filter(({ kind }) => !guide.includes(`\`${kind}\``));
    expect(missing).to.deep.equal([]);
  });
});
