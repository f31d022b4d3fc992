/**
 * Checks the rule codes (D.., R.., W., H., L. and T.): every cited code is defined in test/rules.md, every file
 * named there exists, and every rule has a test with the code in its title. Part of `npm run check`.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { projectRoot } from './project-root.js';

const rulesPagePath = 'test/rules.md';
const ruleCodePattern = /\b(?:[DR]\d{2,3}|[KWHLT][1-9]\d?)\b/g;
const ruleDefinitionPattern = /^\| ([DR]\d{2,3}|[KWHLT][1-9]\d?) \| .+ \| `(.+)` \|$/gm;
const testTitlePattern = /\b(?:it|itWithAllCases|describe)\(\s*(['"`])((?:\\.|(?!\1)[\s\S])*?)\1/g;

/** Lists hand-written files only, because recorded data may contain such codes by chance. */
function listFilesToScan(): readonly string[] {
  const patterns = ['*.ts', '*.md', '*.txt', '*.proto', `:!${rulesPagePath}`, ':!test/data'];
  const listed = execFileSync('git', ['ls-files', '-co', '--exclude-standard', '--', ...patterns], {
    cwd: projectRoot,
    encoding: 'utf8',
  });
  return listed.split('\n').filter((file) => file !== '' && existsSync(join(projectRoot, file)));
}

const findRuleCodes = (text: string): readonly string[] => text.match(ruleCodePattern) ?? [];

/** Finds the codes in `it` and `describe` titles. A Raft scenario's title is its file name. */
function findTestedCodes(file: string, text: string): readonly string[] {
  if (file.startsWith('test/raft/scenarios/')) return findRuleCodes(basename(file).toUpperCase());
  if (!/(\.test|-suite)\.ts$/.test(file)) return [];
  return [...text.matchAll(testTitlePattern)].flatMap(([, , title = '']) => findRuleCodes(title));
}

const problems: string[] = [];
const definedRules = new Set<string>();
for (const [, rule = '', file = ''] of readFileSync(
  join(projectRoot, rulesPagePath),
  'utf8',
).matchAll(ruleDefinitionPattern)) {
  if (definedRules.has(rule)) problems.push(`${rulesPagePath}: defines ${rule} twice`);
  if (!existsSync(join(projectRoot, file)))
    problems.push(`${rulesPagePath}: ${rule} names ${file}, which does not exist`);
  definedRules.add(rule);
}

const citedRules = new Set<string>();
const testedRules = new Set<string>();
for (const file of listFilesToScan()) {
  const text = readFileSync(join(projectRoot, file), 'utf8');
  for (const rule of findTestedCodes(file, text)) testedRules.add(rule);
  for (const rule of new Set(findRuleCodes(text))) {
    citedRules.add(rule);
    if (!definedRules.has(rule))
      problems.push(`${file}: cites ${rule}, which ${rulesPagePath} does not define`);
  }
}
for (const rule of definedRules) {
  if (!citedRules.has(rule)) problems.push(`${rulesPagePath}: nothing cites ${rule}; delete it`);
  else if (!testedRules.has(rule))
    problems.push(`${rulesPagePath}: no test has ${rule} in its title`);
}

for (const problem of problems) console.error(problem);
console.log(
  problems.length === 0 ? `rules: ok (${definedRules.size})` : `rules: ${problems.length} problems`,
);
process.exitCode = problems.length === 0 ? 0 : 1;
