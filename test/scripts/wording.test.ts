import { expect } from 'chai';
import ts from 'typescript';
import { findWordingProblems } from '../../scripts/wording.js';

function problemsOf(text: string, file = 'src/sample.ts'): readonly string[] {
  return findWordingProblems(file, ts.createSourceFile(file, text, ts.ScriptTarget.Latest, true));
}

describe('the wording check', () => {
  // The word is split so that the check does not flag this file.
  const of = 'O' + 'f';

  for (const [kind, text, line] of [
    ['a line comment', `let slots = 1;\n// ${of} the shard.`, 2],
    ['a comment behind code', `let slots = 1; // ${of} the shard.`, 1],
    ['a comment of one line', `/** ${of} the shard. */\nlet slots = 1;`, 1],
    ['a comment of several lines', `/**\n * ${of} the shard.\n */\nlet slots = 1;`, 2],
  ] as const)
    it(`reports ${kind} that begins with '${of}'`, () => {
      expect(problemsOf(text)).to.deep.equal([
        `src/sample.ts:${line}: a comment begins with 'Of': begin with a noun or a verb`,
      ]);
    });

  for (const [kind, text, line] of [
    ['a string', `\nthrow new Error('nobody leads the shard');`, 2],
    ['a template', '\n\nconst help = `nobody leads`;', 3],
    ['the head of a template', 'const help = `nobody leads ${shard}`;', 1],
    ['a later line of a template', 'const help = `shard ${shard}\nof ${node}:\nnobody leads`;', 3],
  ] as const)
    it(`reports a banned word in ${kind}, with its line`, () => {
      expect(problemsOf(text)).to.deep.equal([
        `src/sample.ts:${line}: a message has 'nobody': name the actor or the state`,
      ]);
    });

  it('reports a banned word in a comment, with its line', () => {
    expect(problemsOf('/**\n * Nobody leads.\n */\nlet leader = 0;')).to.deep.equal([
      `src/sample.ts:2: a comment has 'Nobody': name the actor or the state`,
    ]);
  });

  it('accepts parts of words, banned words in code, and any test title', () => {
    expect(problemsOf(`const nobody = 'a vote for every candidate'; // Office hours`)).to.be.empty;
    expect(problemsOf(`it('goes on', run);`, 'test/sample.test.ts')).to.be.empty;
  });
});
