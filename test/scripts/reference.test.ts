import { expect } from 'chai';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { escapeText, generatedNotice, renderTable } from '../../scripts/reference/markdown.js';
import { referencePages } from '../../scripts/reference/pages.js';

describe('the generated reference', function () {
  // The CLI page loads the modules of every command.
  this.timeout(60_000);

  for (const [page, render] of referencePages)
    it(`keeps ${page} up to date with the code`, async () => {
      const stored = readFileSync(join(projectRoot, page), 'utf8');
      expect(stored, `${page} is stale: run \`npm run docs\``).to.equal(await render());
    });

  it('has no generated page that the script no longer writes', () => {
    const generated = readdirSync(join(projectRoot, 'docs/reference'))
      .map((name) => `docs/reference/${name}`)
      .filter((page) => readFileSync(join(projectRoot, page), 'utf8').startsWith(generatedNotice));
    expect([...referencePages.keys()]).to.include.members(generated);
  });

  it('escapes help text that would break a Markdown table', () => {
    expect(renderTable(['text'], [[escapeText('a|b <n> `<n>` user:*')]])).to.equal(
      '| text |\n|---|\n| a\\|b \\<n> `<n>` user:\\* |',
    );
  });
});
