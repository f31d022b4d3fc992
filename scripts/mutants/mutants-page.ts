/**
 * Renders .build/mutants.md, which lists each mutant, the test that catches it, and how many seeds
 * the simulator needs to catch it.
 */
import type { CheckResult } from './run-check.js';
import type { Mutant, MutantSection } from './mutant.js';

interface MutantRow {
  readonly mutant: Mutant;
  readonly results: readonly CheckResult[];
}

const sections: readonly { readonly section: MutantSection; readonly title: string }[] = [
  { section: 'raft', title: 'Raft' },
  { section: 'storage', title: 'Storage' },
  { section: 'service', title: 'Groups, shards, migrations, endpoints' },
];

export function renderMutantsPage(rows: readonly MutantRow[]): string {
  const judged = rows.filter(({ mutant }) => mutant.equivalent === undefined);
  const caught = judged.filter(({ results }) => results.some(didCheckCatchMutant)).length;
  const equal = rows.length - judged.length;
  const lines = [
    '# Mutants',
    '',
    'A mutant is a known bug. `npm run mutants` puts each into the program, runs the tests that should notice it, and',
    'writes this page. `npm run mutants -- --only NAME` runs one and shows the title of the test that fails.',
    '',
    `The tests notice ${caught} of ${judged.length} mutants.${equal === 0 ? '' : ` No test can notice ${equal} more, for the reason given.`}`,
  ];
  for (const { section, title } of sections)
    lines.push('', `## ${title}`, '', ...renderSectionTable(rows, section));
  return `${lines.join('\n')}\n`;
}

const didCheckCatchMutant = ({ caughtBy }: CheckResult): boolean => caughtBy !== undefined;

/**
 * Renders the table of one section. Only the Raft section has a seeds column, because the simulator
 * runs only the Raft core.
 */
function renderSectionTable(rows: readonly MutantRow[], section: MutantSection): readonly string[] {
  const own = rows.filter(({ mutant }) => mutant.section === section);
  const cells = own.map((row) => {
    const { name, breaks } = row.mutant;
    return [name, escapeCell(breaks), escapeCell(formatDetectingTests(row))];
  });
  if (section !== 'raft')
    return ['| mutant | bug | test |', '|---|---|---|', ...cells.map(renderRow)];
  return [
    'Seeds: how many random simulations (`npm run sim`) it takes to notice the bug without the test; `-`: more than were tried.',
    '',
    '| mutant | bug | test | seeds |',
    '|---|---|---|---|',
    ...own.map((row, n) => renderRow([...(cells[n] ?? []), formatSeeds(row)])),
  ];
}

const renderRow = (cells: readonly string[]): string => `| ${cells.join(' | ')} |`;

/** Formats the test files of the first check that caught the mutant. */
function formatDetectingTests({ mutant, results }: MutantRow): string {
  if (mutant.equivalent !== undefined) return `none can: ${mutant.equivalent}`;
  const check = mutant.checks[results.findIndex(didCheckCatchMutant)];
  if (check === undefined) return '**none**';
  return check.kind === 'sim' ? 'simulation' : check.files.map((file) => `\`${file}\``).join(', ');
}

/**
 * Formats the number of seeds that the simulator needed to catch the mutant. Returns '-' if it
 * missed the mutant, and '' if no simulation applies.
 */
function formatSeeds({ mutant, results }: MutantRow): string {
  const at = mutant.checks.findIndex(({ kind }) => kind === 'sim');
  const check = mutant.checks[at];
  if (check?.kind !== 'sim' || mutant.equivalent !== undefined) return '';
  const seeds = results[at]?.seeds;
  if (seeds === undefined) return '-';
  return check.seedFrom === 1 ? String(seeds) : `${seeds} from ${check.seedFrom} on`;
}

function escapeCell(text: string): string {
  return text.replaceAll('|', '\\|').replaceAll('\n', ' ');
}
