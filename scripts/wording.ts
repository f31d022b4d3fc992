/** Finds vague wording: comments that begin with "Of", and banned words in comments and strings. */
import ts from 'typescript';

const leadingOfPattern = /(?:\/\/[ \t]*|\/\*[\s*]*)Of\b/g;
const bannedWordPattern =
  /\b(?:nobody|whoever|just now|goes on|stands still|for ever|patience|farewell|estimated counts?)\b/i;
const bannedWordInCommentPattern = new RegExp(
  `(?:\\/\\/|\\/\\*|^\\s*\\*).*(${bannedWordPattern.source})`,
  'i',
);

/**
 * Returns the file, line and word of each problem. Test files are checked only for the "Of" rule.
 */
export function findWordingProblems(file: string, source: ts.SourceFile): readonly string[] {
  const at = (position: number): string =>
    `${file}:${source.getLineAndCharacterOfPosition(position).line + 1}`;
  const problems = [...source.text.matchAll(leadingOfPattern)].map(
    ({ index, 0: { length } }) =>
      `${at(index + length - 1)}: a comment begins with 'Of': begin with a noun or a verb`,
  );
  const visit = (node: ts.Node): void => {
    const text = ts.isStringLiteralLike(node) || ts.isTemplateLiteralToken(node) ? node.text : '';
    const word = bannedWordPattern.exec(text)?.[0];
    if (word !== undefined) {
      const position = source.text.indexOf(word, node.getStart(source));
      problems.push(`${at(position)}: a message has '${word}': name the actor or the state`);
    }
    ts.forEachChild(node, visit);
  };
  if (!file.startsWith('test/')) {
    visit(source);
    for (const [line, text] of source.text.split('\n').entries()) {
      const word = bannedWordInCommentPattern.exec(text)?.[1];
      if (word !== undefined)
        problems.push(`${file}:${line + 1}: a comment has '${word}': name the actor or the state`);
    }
  }
  return problems;
}
