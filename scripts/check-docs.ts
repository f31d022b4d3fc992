/**
 * Checks all Markdown pages: every link, heading anchor and named source file must exist.
 * Part of `npm run check`.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { basename, dirname, join, normalize } from 'node:path';
import { projectRoot } from './project-root.js';

const codeBlockPattern = /^```.*?^```/gms;
const linkPattern = /\]\((?!https?:)([^)#]*)#?([^)]*)\)/g;
const sourceFilePattern = /`([\w./-]+\.tsx?)`/g;

const projectFiles = execFileSync('git', ['ls-files', '-co', '--exclude-standard'], {
  cwd: projectRoot,
  encoding: 'utf8',
})
  .split('\n')
  .filter((file) => file !== '' && existsSync(join(projectRoot, file)));
const projectFileNames = new Set(projectFiles.map((file) => basename(file)));

const readPage = (page: string): string => readFileSync(join(projectRoot, page), 'utf8');

/** Lists the anchors that GitHub generates for the headings of a page. */
function listAnchors(page: string): readonly string[] {
  const headings = [
    ...readPage(page)
      .replace(codeBlockPattern, '')
      .matchAll(/^#+ (.+)$/gm),
  ];
  return headings.map(([, text = '']) =>
    text
      .toLowerCase()
      .replace(/[^\w\- ]/g, '')
      .replaceAll(' ', '-'),
  );
}

/** Checks that a named source file exists. A bare file name may be in any directory. */
function sourceFileExists(name: string, directory: string): boolean {
  if (!name.includes('/')) return projectFileNames.has(name);
  return [directory, '.'].some((from) => existsSync(join(projectRoot, from, name)));
}

function checkPage(page: string): readonly string[] {
  const text = readPage(page).replace(codeBlockPattern, '');
  const directory = dirname(page);
  const links = [...text.matchAll(linkPattern)].flatMap(([, path = '', anchor = '']) => {
    const target = path === '' ? page : normalize(join(directory, path));
    if (!existsSync(join(projectRoot, target)))
      return [`${page}: links to ${target}, which does not exist`];
    if (anchor === '' || listAnchors(target).includes(anchor)) return [];
    return [`${page}: links to ${target}#${anchor}, which is no heading there`];
  });
  const sources = [...text.matchAll(sourceFilePattern)]
    .filter(([, name = '']) => !sourceFileExists(name, directory))
    .map(([, name = '']) => `${page}: names ${name}, which does not exist`);
  return [...links, ...sources];
}

const markdownPages = projectFiles.filter((file) => file.endsWith('.md'));
const problems = markdownPages.flatMap(checkPage);
for (const problem of problems) console.error(problem);
console.log(
  problems.length === 0
    ? `docs: ok (${markdownPages.length} pages)`
    : `docs: ${problems.length} problems`,
);
process.exitCode = problems.length === 0 ? 0 : 1;
