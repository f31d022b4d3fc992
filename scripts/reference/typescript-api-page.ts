/**
 * Generates docs/reference/typescript-api.md from the declaration files of the build. It prints each
 * export with its doc comments, and then the unexported types that those declarations mention.
 */
import { join, relative } from 'node:path';
import ts from 'typescript';
import { projectRoot } from '../project-root.js';
import { escapeText, renderPage } from './markdown.js';

const entryPoints = [
  { name: 'quorate', file: 'dist/src/client/index.d.ts' },
  { name: 'quorate/testing', file: 'dist/src/testing/index.d.ts' },
].map(({ name, file }) => ({ name, path: join(projectRoot, file) }));

interface ApiItem {
  readonly symbol: ts.Symbol;
  /** False if users cannot construct the class, because only its type is exported. */
  readonly isValue: boolean;
}

/** Loads only the project's own declarations, which is much faster than loading the libraries too. */
function loadProgram(): ts.Program {
  const options = { noLib: true, types: [], module: ts.ModuleKind.NodeNext };
  const host = ts.createCompilerHost(options);
  host.fileExists = (path) =>
    !relative(projectRoot, path).includes('node_modules') && ts.sys.fileExists(path);
  return ts.createProgram(
    entryPoints.map(({ path }) => path),
    options,
    host,
  );
}

function resolveAlias(checker: ts.TypeChecker, symbol: ts.Symbol): ts.Symbol {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
}

/** Returns the top-level declarations of a symbol. Message types have none, because rpcs.md describes them. */
function listDeclarations(symbol: ts.Symbol): readonly ts.Node[] {
  return (symbol.declarations ?? [])
    .map((node) => (ts.isVariableDeclaration(node) ? node.parent.parent : node))
    .filter(({ parent }) => ts.isSourceFile(parent))
    .filter(
      (node) => !relative(projectRoot, node.getSourceFile().fileName).startsWith('dist/proto'),
    );
}

function listExports(program: ts.Program, path: string): readonly ApiItem[] {
  const checker = program.getTypeChecker();
  const source = program.getSourceFile(path);
  const module = source && checker.getSymbolAtLocation(source);
  if (module === undefined) throw new Error(`${path} is missing: run \`npm run build\``);
  return checker
    .getExportsOfModule(module)
    .map((exported) => ({
      symbol: resolveAlias(checker, exported),
      isValue: !exported.declarations?.some(ts.isTypeOnlyExportDeclaration),
    }))
    .filter(({ symbol }) => listDeclarations(symbol).length > 0);
}

function isPublic(member: ts.ClassElement, isValue: boolean): boolean {
  if (ts.isConstructorDeclaration(member) && !isValue) return false;
  return !(ts.getCombinedModifierFlags(member) & ts.ModifierFlags.NonPublicAccessibilityModifier);
}

/** Lists the symbols that the public parts of an item's declarations refer to. */
function listMentions(checker: ts.TypeChecker, { symbol, isValue }: ApiItem): readonly ts.Symbol[] {
  const mentions: ts.Symbol[] = [];
  const visit = (node: ts.Node): void => {
    if (ts.isClassElement(node) && !isPublic(node, isValue)) return;
    const mentioned = ts.isIdentifier(node) ? checker.getSymbolAtLocation(node) : undefined;
    if (mentioned !== undefined) mentions.push(resolveAlias(checker, mentioned));
    ts.forEachChild(node, visit);
  };
  listDeclarations(symbol).forEach(visit);
  return mentions.filter((mentioned) => listDeclarations(mentioned).length > 0);
}

/** Finds the types that the exports mention, directly or indirectly, but that are not exported. */
function findSupportingTypes(checker: ts.TypeChecker, exports: readonly ApiItem[]): ApiItem[] {
  const items = new Map(exports.map((item) => [item.symbol, item]));
  // A Map's iterator also visits the entries that the loop adds.
  for (const item of items.values())
    for (const symbol of listMentions(checker, item))
      if (!items.has(symbol)) items.set(symbol, { symbol, isValue: false });
  return [...items.values()].filter((item) => !exports.includes(item));
}

function printDeclaration(node: ts.Node, isValue: boolean): string {
  let text = node.getText();
  if (ts.isClassDeclaration(node))
    for (const member of node.members)
      if (!isPublic(member, isValue)) text = text.replace(member.getFullText(), '');
  return text.replace(/^(export )?(declare )?/, '');
}

const renderCode = (lines: readonly string[]): string => ['```ts', ...lines, '```'].join('\n');

function renderItem(checker: ts.TypeChecker, { symbol, isValue }: ApiItem): readonly string[] {
  const comment = ts.displayPartsToString(symbol.getDocumentationComment(checker));
  const code = listDeclarations(symbol).map((node) => printDeclaration(node, isValue));
  // An indented paragraph of a comment is an example, which Markdown shows literally.
  const paragraphs = comment
    .split('\n\n')
    .filter((text) => text !== '')
    .map((text) => (text.startsWith('    ') ? text : escapeText(text)));
  const examples = symbol
    .getJsDocTags(checker)
    .filter(({ name }) => name === 'example')
    .flatMap(({ text }) => ['Example:', renderCode([ts.displayPartsToString(text)])]);
  return [`### ${symbol.name}`, ...paragraphs, renderCode(code), ...examples];
}

function renderSection(checker: ts.TypeChecker, items: readonly ApiItem[]): readonly string[] {
  const sorted = items.toSorted((a, b) => a.symbol.name.localeCompare(b.symbol.name, 'en'));
  const links = sorted.map(({ symbol: { name } }) => `[${name}](#${name.toLowerCase()})`);
  return [links.join(',\n'), ...sorted.flatMap((item) => renderItem(checker, item))];
}

export function renderTypeScriptApiPage(): string {
  const program = loadProgram();
  const checker = program.getTypeChecker();
  const modules = entryPoints.map(({ name, path }) => ({
    name,
    items: listExports(program, path),
  }));
  const supporting = findSupportingTypes(
    checker,
    modules.flatMap(({ items }) => items),
  );
  return renderPage('TypeScript API', [
    'This page lists the exports of `quorate` and `quorate/testing`. The package `quorate-client` has the same exports as `quorate`.\n' +
      'Most applications start with [`connect`](#connect), which returns a [`KvConnection`](#kvconnection), and most tests with\n' +
      '[`startCluster`](#startcluster). The guides to the [client library](../develop/client.md) and to [testing](../develop/testing.md) explain them.\n' +
      'In the examples below, `kv` is the result of `connect()`, and the comment after a `console.log` is its output.',
    '`quorate` also exports `ReadLevel` and the types of the gRPC messages, such as `GetRequest`. [RPCs](rpcs.md) and the .proto files describe their\n' +
      'fields, which TypeScript spells in camel case.',
    ...modules.flatMap(({ name, items }) => [`## ${name}`, ...renderSection(checker, items)]),
    '## Supporting types',
    'These types appear in the declarations above, for example as base classes, but cannot be imported by name.',
    ...renderSection(checker, supporting),
  ]);
}
