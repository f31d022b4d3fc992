import { expect } from 'chai';
import pc from 'picocolors';
import {
  markColours,
  escapeControls,
  escapeExceptColours,
  escapeJsonControls,
  escapeToOneLine,
} from '../../src/cli/terminal.js';

describe('user data on a terminal', () => {
  it('is shown with its control characters escaped', () => {
    expect(escapeControls('\x1b[2J\x1b]0;title\x07\b\x9b\r.\u202e')).to.equal(
      '\\x1b[2J\\x1b]0;title\\x07\\x08\\x9b\\x0d.\\u202e',
    );
  });

  it('keeps line breaks, tabs and all other characters', () => {
    const text = 'Zürich\t東京 👩‍👩‍👧\r\nשלום\n';
    expect(escapeControls(text)).to.equal(text);
  });

  it("keeps the CLI's own colour codes, but no other escape sequence", () => {
    const { bold, red } = markColours(pc.createColors(true));
    const text = bold(red('slot'));
    expect(text).to.match(/^\x1b.*slot\x1b/);
    expect(escapeExceptColours(text)).to.equal(text);
    const strange = pc.createColors(true).red('ok');
    expect(escapeExceptColours(`${text}${strange}`)).to.equal(`${text}\\x1b[31mok\\x1b[39m`);
    expect(escapeControls(text)).to.not.include('\x1b');
  });

  it('keeps a name with line endings on one line', () => {
    expect(escapeToOneLine('a\r\nb\nc\rd\x1b')).to.equal(String.raw`a\x0d\nb\nc\x0dd\x1b`);
  });

  it('parses to the same JSON value after escaping', () => {
    const value = { key: '\x1b[2J\x9b2J\u202eä' };
    const json = escapeJsonControls(JSON.stringify(value));
    expect(json).to.equal('{"key":"\\u001b[2J\\u009b2J\\u202eä"}');
    expect(JSON.parse(json)).to.deep.equal(value);
  });
});
