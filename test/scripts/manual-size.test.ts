import { expect } from 'chai';
import { countManualWords } from '../../scripts/manual-size.js';

describe('the word count of the manual', () => {
  it('includes README.md and written pages, but not generated pages or source guides', () => {
    const written = ['README.md', 'docs/backup.md', 'docs/examples/README.md'];
    const others = ['docs/reference/cli.md', 'docs/mutants.md', 'src/README.md'];
    expect(countManualWords([...written, ...others], () => 'two words')).to.equal(6);
  });

  it('counts code and numbers, but not Markdown punctuation', () => {
    const text = '# Title\n\n| a | 42 |\n|---|---|\n* `--flag`\n```\nrun\n```\n';
    expect(countManualWords(['README.md'], () => text)).to.equal(5);
  });
});
