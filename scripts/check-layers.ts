/**
 * Checks the house rules of imports: who may see whom, no cycles, and in `raft/` no word that a
 * compiler cannot ban. Part of `npm test`; its message names the rule.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, normalize, relative } from 'node:path';
import { projectRoot } from './project-root.js';

/** The floors of the house, lowest first: a file may import from its own folder and from lower floors. */
const floors: readonly (readonly string[])[] = [
  ['src/errors.ts', 'src/bytes.ts'],
  ['raft', 'proto', 'src/slots', 'src/observe', 'src/config'],
  ['src/auth'],
  ['storage', 'src/wire', 'src/api/http2'],
  ['src/transport'],
  ['src/group'],
  ['src/shard/migration', 'src/shard/values'],
  ['src/shard/apply'],
  ['src/shard', 'src/meta'],
  ['src/cluster/migration'],
  ['src/cluster'],
  ['src/router'],
  ['src/api/endpoints'],
  ['src/api', 'src/resp'],
  ['src/node'],
  ['src/instances'],
  ['src/main.ts'],
];

interface Rule {
  /** Files under this folder (or this very file) ... */
  readonly from: string;
  /** ... may import only from these, and from their own folder. */
  readonly may: readonly string[];
}

/** What may import less than its floor allows, or stands beside the house. A special rule comes first. */
const rules: readonly Rule[] = [
  { from: 'raft', may: [] },
  { from: 'proto', may: [] },
  { from: 'storage', may: ['raft'] },
  { from: 'src/client', may: ['src/errors.ts', 'proto', 'src/auth', 'src/wire', 'src/slots'] },
  // `quorate server` loads the server's entry, and only then.
  { from: 'src/cli/server-command.ts', may: ['src/main.ts'] },
  // Works on the files of nodes that do not run.
  {
    from: 'src/cli/cluster/recovery.ts',
    may: [
      'src/errors.ts',
      'src/cli',
      'src/config',
      'src/group/stopped-node.ts',
      'src/group/recovery-plan.ts',
    ],
  },
  // Backups have the records of the shards, and a restore sends them as a migration does.
  {
    from: 'src/backup',
    may: [
      'src/command-errors.ts',
      'src/errors.ts',
      'src/bytes.ts',
      'src/client',
      'src/config',
      'src/slots',
      'src/wire',
      'proto',
      'storage',
      'src/shard/migration',
      'src/shard/values',
      'src/shard/apply',
    ],
  },
  { from: 'src/command-errors.ts', may: [] },
  {
    from: 'src/cli/backup',
    may: ['src/backup', 'src/cli', 'src/client', 'src/config', 'src/slots', 'src/wire'],
  },
  {
    from: 'src/cli',
    may: [
      'src/command-errors.ts',
      'src/backup/dump-item.ts',
      'src/errors.ts',
      'src/testing',
      'src/client',
      'src/auth',
      'src/wire',
      'proto',
      'src/slots',
      'src/config',
    ],
  },
  // `quorate/testing` runs nodes as processes, so it needs no server code.
  {
    from: 'src/testing',
    may: ['src/errors.ts', 'src/client', 'proto', 'src/slots', 'src/config'],
  },
  { from: 'jepsen/checkers', may: ['src/testing/history'] },
  { from: 'jepsen/report', may: ['src/testing/history'] },
  { from: 'jepsen', may: ['src/client', 'src/errors.ts', 'src/config/find-up.ts', 'src/testing'] },
];

/** Requests reach the log and the engine through `shard/` and `meta/` only. */
const closed = {
  from: ['src/router', 'src/api', 'src/resp'],
  to: ['raft', 'storage'],
} as const;

/** Tests and scripts put things together and may see everything. */
const free = ['test', 'scripts'];

const bannedInRaft =
  /\b(async|await|Promise|Date|Math\.random|console|process|setTimeout|setInterval)\b/;

/** None for a folder that has no files yet: git does not keep empty ones. */
function sources(folder: string): string[] {
  if (!existsSync(join(projectRoot, folder))) return [];
  return readdirSync(join(projectRoot, folder), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts'))
    .map((name) => normalize(join(folder, name)));
}

function withoutComments(text: string): string {
  return text.replace(/\/\*[\s\S]*?\*\//g, '').replace(/\/\/.*$/gm, '');
}

function importsOf(file: string, text: string): string[] {
  const found = [...text.matchAll(/(?:from|import)\s*\(?\s*'(\.[^']+)'/g)].map((m) => m[1] ?? '');
  return found.map((name) => normalize(join(dirname(file), name.replace(/\.js$/, '.ts'))));
}

const under = (file: string, place: string): boolean =>
  file === place || file.startsWith(`${place}/`);

/** Finds the floor by the longest folder name that holds the file; -1 for none. */
function floorOf(file: string): number {
  const holders = floors.map((floor) => floor.filter((place) => under(file, place)));
  const lengths = holders.map((places) => Math.max(0, ...places.map((place) => place.length)));
  const longest = Math.max(...lengths);
  return longest === 0 ? -1 : lengths.indexOf(longest);
}

function violation(file: string, target: string): string | undefined {
  if (free.some((place) => under(file, place))) return undefined;
  const rule = rules.find((candidate) => under(file, candidate.from));
  if (rule !== undefined) {
    if (under(target, rule.from) || rule.may.some((place) => under(target, place)))
      return undefined;
    const may = rule.may.length === 0 ? 'nothing outside its folder' : rule.may.join(', ');
    return `${file} imports ${target}: ${rule.from} may import ${may}`;
  }
  const [own, other] = [floorOf(file), floorOf(target)];
  if (own < 0) return `${file}: no floor is defined for this folder (scripts/check-layers.ts)`;
  const isClosed =
    closed.from.some((place) => under(file, place)) &&
    closed.to.some((place) => under(target, place));
  const isOwn = own === other && folderOf(file, own) === folderOf(target, own);
  if (!isClosed && other >= 0 && (isOwn || other < own)) return undefined;
  return `${file} imports ${target}, which is not below it (scripts/check-layers.ts)`;
}

function folderOf(file: string, floor: number): string | undefined {
  return floors[floor]?.find((place) => under(file, place));
}

/** The first cycle found, as the list of its files; type-only imports count as well. */
function findCycle(graph: ReadonlyMap<string, readonly string[]>): readonly string[] | undefined {
  const done = new Set<string>();
  const path: string[] = [];
  const visit = (file: string): readonly string[] | undefined => {
    if (done.has(file)) return undefined;
    const at = path.indexOf(file);
    if (at >= 0) return [...path.slice(at), file];
    path.push(file);
    for (const next of graph.get(file) ?? []) {
      const cycle = visit(next);
      if (cycle !== undefined) return cycle;
    }
    path.pop();
    done.add(file);
    return undefined;
  };
  for (const file of graph.keys()) {
    const cycle = visit(file);
    if (cycle !== undefined) return cycle;
  }
  return undefined;
}

function checkLayers(): string[] {
  const problems: string[] = [];
  const graph = new Map<string, readonly string[]>();
  for (const file of ['raft', 'storage', 'proto', 'src', 'jepsen', 'scripts', 'test'].flatMap(
    sources,
  )) {
    const text = withoutComments(readFileSync(join(projectRoot, file), 'utf8'));
    const targets = importsOf(file, text);
    graph.set(file, targets);
    for (const target of targets) {
      const problem = violation(file, target);
      if (problem !== undefined) problems.push(problem);
    }
    const banned = under(file, 'raft') ? bannedInRaft.exec(text) : null;
    if (banned !== null)
      problems.push(`${file}: '${banned[0]}' is banned in raft/ (no I/O, clock or Promise)`);
  }
  const cycle = findCycle(graph);
  if (cycle !== undefined) problems.push(`import cycle: ${cycle.join(' -> ')}`);
  return problems;
}

const problems = checkLayers();
for (const problem of problems) console.error(problem);
console.log(
  problems.length === 0
    ? 'layers: ok'
    : `layers: ${problems.length} problems (${relative(projectRoot, import.meta.filename)})`,
);
process.exitCode = problems.length === 0 ? 0 : 1;
