/** Checks what the linter does not: file names, silenced checks and unreliable tests. Part of `npm run check`. */
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { projectRoot } from './project-root.js';

const bannedFileNamePattern =
  /(^|-)(util|utils|helper|helpers|manager|common|misc|data|info)(-|\.|$)/;
const bannedCodePatterns: readonly (readonly [RegExp, string])[] = [
  [/\bas any\b|:\s*any\s*[;,)=\]|>[]/, 'any'],
  [/@ts-ignore|@ts-expect-error|(es|ox)lint-disable/, 'a silenced check'],
  [/\b(TODO|FIXME|XXX)\b/, 'TODO without an issue'],
  [/\b(it|describe)\.(only|skip)\(/, 'a test left out'],
  [/this\.retries\(/, 'a retried test'],
];

function listTrackedFiles(): string[] {
  const listed = execFileSync('git', ['ls-files', '-co', '--exclude-standard', '*.ts', '*.tsx'], {
    cwd: projectRoot,
    encoding: 'utf8',
  });
  return listed.split('\n').filter((name) => name !== '');
}

function checkFile(file: string): readonly string[] {
  const text = readFileSync(join(projectRoot, file), 'utf8');
  const problems = bannedCodePatterns
    .filter(([pattern]) => pattern.test(text))
    .map(([, what]) => `${file}: ${what}`);
  if (bannedFileNamePattern.test(basename(file)))
    problems.push(`${file}: say what it is, not that it helps`);
  return problems;
}

const problems = listTrackedFiles()
  .filter((file) => file !== 'scripts/tidy.ts')
  .flatMap(checkFile);
for (const problem of problems) console.error(problem);
console.log(problems.length === 0 ? 'tidy: ok' : `tidy: ${problems.length} problems`);
process.exitCode = problems.length === 0 ? 0 : 1;
