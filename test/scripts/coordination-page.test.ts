/** The installed-package test runs the programs of docs/examples/coordination/, and this file ties the page to them. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../scripts/project-root.js';

const toLines = (text: string): string[] => text.split('\n').map((line) => line.trim());

describe('docs/develop/coordination.md', () => {
  it('quotes each block of code from one of its example programs', () => {
    const directory = join(projectRoot, 'docs/examples/coordination');
    const programs = readdirSync(directory)
      .filter((name) => /\.(mts|py)$/.test(name))
      .map((name) => toLines(readFileSync(join(directory, name), 'utf8')));
    const page = readFileSync(join(projectRoot, 'docs/develop/coordination.md'), 'utf8');
    const blocks = Array.from(page.matchAll(/^```ts\n(.*?)^```/gms), ([, code = '']) => code);
    expect(blocks).to.have.length.above(2);
    const unquoted = blocks.filter(
      (code) => !programs.some((program) => toLines(code).every((line) => program.includes(line))),
    );
    expect(unquoted).to.deep.equal([]);
  });
});
