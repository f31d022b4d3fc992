/** Measures the manual, which consists of README.md and the written pages under docs/. */

/** The budget keeps the manual short enough to read. To add a page, shorten another. */
export const manualWordsMax = 25_000;

const isGenerated = (page: string): boolean =>
  page.startsWith('docs/reference/') || page === 'docs/mutants.md';

/** Counts whitespace-separated tokens that contain a letter or digit, so code counts and table borders do not. */
function countWords(text: string): number {
  return text.split(/\s+/).filter((token) => /[\p{L}\p{N}]/u.test(token)).length;
}

/** Counts the words of those `pages` that belong to the manual. Paths are relative to the project root. */
export function countManualWords(pages: readonly string[], read: (page: string) => string): number {
  return pages
    .filter((page) => page === 'README.md' || (page.startsWith('docs/') && !isGenerated(page)))
    .reduce((sum, page) => sum + countWords(read(page)), 0);
}
