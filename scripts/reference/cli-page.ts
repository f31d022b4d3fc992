/** Generates docs/reference/cli.md from the commander tree, so that it always matches `--help`. */
import { Command, Help, type Option } from 'commander';
import { withClientFlags } from '../../src/cli/options.js';
import { loadFullProgram } from '../../src/cli/program.js';
import { escapeText, formatCode, renderPage, renderTable } from './markdown.js';

const helpFormatter = new Help();

const renderOptionRow = (option: Option): readonly string[] => [
  formatCode(option.flags),
  escapeText(helpFormatter.optionDescription(option)),
];

/** Returns the text that a command appends to its help with `addHelpText('after', ...)`. */
function readHelpFooter(command: Command): string {
  let output = '';
  command.configureOutput({ writeOut: (text) => (output += text) }).outputHelp();
  return output.replace(command.helpInformation(), '').trim();
}

/** Renders a command and, recursively, its subcommands. */
function renderCommand(
  command: Command,
  path: string,
  clientRows: ReadonlySet<string>,
): readonly string[] {
  const level = path.split(' ').length === 2 ? '##' : '###';
  const blocks = [
    `${level} ${path}`,
    escapeText(command.description().replace(/^./, (first) => first.toUpperCase())),
  ];
  if (command.name() === 'server') return [...blocks, 'See [server options](server-options.md).'];
  if (command.commands.length === 0) blocks.push(formatCode(helpFormatter.commandUsage(command)));

  const argumentRows = command.registeredArguments
    .filter(({ description }) => description !== '')
    .map((argument) => [
      formatCode(argument.name()),
      escapeText(helpFormatter.argumentDescription(argument)),
    ]);
  const optionRows = command.options.filter(({ hidden }) => !hidden).map(renderOptionRow);
  const ownRows = optionRows.filter((row) => !clientRows.has(row.join()));
  const isClient = optionRows.length - ownRows.length === clientRows.size;
  const rows = [...argumentRows, ...(isClient ? ownRows : optionRows)];
  if (rows.length > 0) blocks.push(renderTable(['argument or option', 'description'], rows));
  if (isClient) blocks.push('Accepts the [client options](#client-options).');

  const footer = readHelpFooter(command);
  if (footer !== '') blocks.push(`\`\`\`\n${footer}\n\`\`\``);
  return [
    ...blocks,
    ...command.commands.flatMap((child) =>
      renderCommand(child, `${path} ${child.name()}`, clientRows),
    ),
  ];
}

async function renderProgram(): Promise<string> {
  const program = await loadFullProgram();
  const clientRows = withClientFlags(new Command()).options.map(renderOptionRow);
  const clientRowKeys = new Set(clientRows.map((row) => row.join()));
  const overview = program.commands.map((command) => [
    `[${command.name()}](#quorate-${command.name()})`,
    escapeText(command.summary()),
  ]);
  return renderPage('Command line', [
    renderTable(['command', 'purpose'], overview),
    escapeText(readHelpFooter(program)),
    '## Client options',
    'Commands that connect to a cluster accept these options:',
    renderTable(['option', 'description'], clientRows),
    ...program.commands.flatMap((command) =>
      renderCommand(command, `quorate ${command.name()}`, clientRowKeys),
    ),
  ]);
}

export async function renderCliPage(): Promise<string> {
  // QUORATE_ENDPOINTS replaces the default of --endpoints, but the page must not depend on the environment.
  const endpoints = process.env['QUORATE_ENDPOINTS'];
  delete process.env['QUORATE_ENDPOINTS'];
  try {
    return await renderProgram();
  } finally {
    if (endpoints !== undefined) process.env['QUORATE_ENDPOINTS'] = endpoints;
  }
}
