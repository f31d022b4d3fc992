/** Markdown helpers for the generated reference pages. */

/** The first line of every generated page, which tells readers not to edit the page. */
export const generatedNotice = '<!-- Generated from the code by `npm run docs`. Do not edit. -->';

export const formatCode = (text: string): string => `\`${text}\``;

/** Escapes help text that Markdown would read as HTML or emphasis. Code spans are left alone. */
export function escapeText(text: string): string {
  return text.replace(/`[^`]*`|[<*]/g, (found) => (found.length === 1 ? `\\${found}` : found));
}

export function renderTable(
  header: readonly string[],
  rows: readonly (readonly string[])[],
): string {
  const renderRow = (cells: readonly string[]): string =>
    `| ${cells.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`;
  return [renderRow(header), `|${'---|'.repeat(header.length)}`, ...rows.map(renderRow)].join('\n');
}

/** Joins a title and its blocks (paragraphs, headings and tables) into a page. */
export function renderPage(title: string, blocks: readonly string[]): string {
  return `${[generatedNotice, `# ${title}`, ...blocks].join('\n\n')}\n`;
}
