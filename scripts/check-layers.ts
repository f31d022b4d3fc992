/**
 * Checks the import rules: layering, and no use in `raft/` of banned globals that the
 * compiler cannot exclude. Part of `npm run check`.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, normalize, relative } from 'node:path';
import { projectRoot } from './project-root.js';

/** The layers, lowest first. A file may import from its own directory and from lower layers. */
const layers: readonly (readonly string[])[] = [
  ['src/runtime', 'proto'],
  ['raft', 'src/slots', 'src/observe', 'src/config'],
  ['src/auth', 'src/overview', 'src/rdb'],
  ['storage', 'src/wire', 'src/api/http2'],
  ['src/transport'],
  ['src/group'],
  ['src/shard/migration', 'src/shard/values'],
  ['src/shard/history'],
  ['src/shard/apply'],
  ['src/shard/base'],
  ['src/shard/slot-waits'],
  ['src/shard/reads'],
  ['src/shard/writes'],
  ['src/shard/executor'],
  ['src/shard/transactions'],
  ['src/shard/export'],
  ['src/shard/expiry', 'src/shard/indexing', 'src/shard/checking'],
  ['src/shard', 'src/meta'],
  ['src/cluster/migration'],
  ['src/cluster'],
  ['src/router/memory', 'src/router/messages'],
  ['src/router/admission'],
  ['src/router/calls'],
  ['src/router/forwarding'],
  ['src/router/admin', 'src/router/transactions', 'src/router/views'],
  ['src/router'],
  ['src/watch'],
  ['src/locks'],
  ['src/api/grpc'],
  ['src/api/services', 'src/resp/protocol', 'src/resp/cluster'],
  ['src/resp/pubsub', 'src/resp/scripts', 'src/resp/store', 'src/resp/tracking'],
  ['src/resp/config', 'src/resp/sentinel'],
  ['src/resp/clients'],
  ['src/resp/peers'],
  ['src/resp/definition'],
  ['src/resp/commands/support'],
  ['src/resp/commands'],
  ['src/resp/execution'],
  ['src/resp/connection'],
  ['src/dashboard'],
  ['src/node'],
  ['src/instances'],
  ['src/main.ts'],
];

/** The layers within `src/backup`, lowest first. An import rule limits what it may use besides. */
const backupLayers: readonly (readonly string[])[] = [
  ['cut', 'stores'],
  ['format'],
  ['values'],
  ['writing'],
  ['points'],
  ['restoring'],
  ['retention'],
  ['recording', 'standby'],
].map((layer) => layer.map((directory) => `src/backup/${directory}`));

interface ImportRule {
  /** The directory or file to which the rule applies. */
  readonly from: string;
  /** The paths that it may import, besides its own directory. */
  readonly may: readonly string[];
}

/**
 * Rules for code that is more restricted than its layer, or outside the layers. More specific rules
 * come first.
 */
const importRules: readonly ImportRule[] = [
  { from: 'raft', may: [] },
  { from: 'proto', may: [] },
  { from: 'storage', may: ['raft'] },
  {
    from: 'src/client',
    may: ['src/runtime', 'src/config/address.ts', 'proto', 'src/auth', 'src/wire', 'src/slots'],
  },
  // The dashboard's page runs in a browser.
  { from: 'src/dashboard/web', may: ['src/dashboard/protocol.ts', 'src/slots'] },
  // Only `quorate server` loads the server's entry point.
  { from: 'src/cli/server-command.ts', may: ['src/main.ts'] },
  // The recovery command works directly on the files of stopped nodes, so it needs some server
  // code.
  {
    from: 'src/cli/cluster/recovery.ts',
    may: [
      'src/runtime',
      'src/cli',
      'src/config',
      'src/group/stopped-node.ts',
      'src/group/recovery-plan.ts',
      // A recovery reads the cluster level from the metadata, and gives each shard its first command.
      'src/meta/meta-machine.ts',
      'src/shard/apply/codecs/command-codec.ts',
      'src/slots',
    ],
  },
  // Backup code needs shard modules, because backups contain shard records and a restore imports
  // them with the slot migration protocol.
  {
    from: 'src/backup',
    may: [
      'src/runtime',
      'src/client',
      'src/config',
      'src/slots',
      'src/wire',
      'proto',
      'storage',
      'src/overview/backup-report.ts',
      'src/overview/format.ts',
      'src/shard/base/time-scale.ts',
      'src/shard/export/backup-records.ts',
      'src/shard/migration',
      'src/shard/values',
      'src/shard/apply',
    ],
  },
  {
    from: 'src/cli/backup',
    may: [
      'src/runtime',
      'src/backup',
      'src/cli',
      'src/client',
      'src/config',
      'src/overview',
      'src/slots',
      'src/wire',
    ],
  },
  { from: 'src/cli/standby', may: ['src/runtime', 'src/backup', 'src/cli', 'src/client', 'proto'] },
  {
    from: 'src/cli/redis/export',
    may: [
      'src/runtime',
      'src/backup',
      'src/cli',
      'src/client',
      'src/config',
      'src/rdb',
      'src/shard/values/named-elements.ts',
      'src/slots',
      'proto',
    ],
  },
  {
    from: 'src/cli',
    may: [
      'src/runtime',
      'src/backup/values/dump-item.ts',
      'src/rdb',
      'src/resp/protocol/glob.ts',
      'src/overview',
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
    may: ['src/runtime', 'src/client', 'proto', 'src/slots', 'src/config'],
  },
  { from: 'jepsen/checkers', may: ['src/testing/history'] },
  { from: 'jepsen/report', may: ['src/testing/history'] },
  {
    from: 'jepsen',
    may: [
      'src/runtime',
      'src/client',
      'src/config/find-up.ts',
      'src/testing',
      'storage/index.ts',
      'src/wire/rpc.ts',
    ],
  },
];

/** Request handlers may reach the log and the engine only through `shard/` and `meta/`. */
const restrictedImports = {
  from: ['src/router', 'src/watch', 'src/locks', 'src/api', 'src/resp'],
  to: ['raft', 'storage'],
} as const;

const bannedInRaftPattern =
  /\b(async|await|Promise|Date|Math\.random|console|process|setTimeout|setInterval)\b/;

/**
 * Lists the source files of a directory. The directory may be missing, because git does not track
 * empty ones.
 */
function listSourceFiles(folder: string): string[] {
  if (!existsSync(join(projectRoot, folder))) return [];
  return readdirSync(join(projectRoot, folder), { recursive: true, encoding: 'utf8' })
    .filter((name) => /\.tsx?$/.test(name))
    .map((name) => normalize(join(folder, name)));
}

function stripComments(text: string): string {
  return text.replace(/\/\*[\s\S]*?\*\//g, '').replace(/\/\/.*$/gm, '');
}

function listImports(file: string, text: string): string[] {
  const found = [...text.matchAll(/(?:from|import)\s*\(?\s*'(\.[^']+)'/g)].map((m) => m[1] ?? '');
  return found
    .map((name) => normalize(join(dirname(file), name.replace(/\.js$/, '.ts'))))
    .map((path) => (existsSync(join(projectRoot, `${path}x`)) ? `${path}x` : path));
}

const isWithinPath = (file: string, place: string): boolean =>
  file === place || file.startsWith(`${place}/`);

/** Returns the layer of the longest directory prefix that matches the file, or -1. */
function findLayer(file: string, order = layers): number {
  const holders = order.map((layer) => layer.filter((place) => isWithinPath(file, place)));
  const lengths = holders.map((places) => Math.max(0, ...places.map((place) => place.length)));
  const longest = Math.max(...lengths);
  return longest === 0 ? -1 : lengths.indexOf(longest);
}

/** The files at the top of `src/backup` have no layer of their own, and lie above all others. */
function breaksBackupLayers(file: string, target: string): boolean {
  const [own, other] = [findLayer(file, backupLayers), findLayer(target, backupLayers)];
  if (own < 0 || !isWithinPath(target, 'src/backup')) return false;
  return dirname(file) !== dirname(target) && (other < 0 || other >= own);
}

function findImportViolation(file: string, target: string): string | undefined {
  const upward = `${file} imports ${target}, which is not below it (scripts/check-layers.ts)`;
  if (breaksBackupLayers(file, target)) return upward;
  const rule = importRules.find((candidate) => isWithinPath(file, candidate.from));
  if (rule !== undefined) {
    if (isWithinPath(target, rule.from) || rule.may.some((place) => isWithinPath(target, place)))
      return undefined;
    const may = rule.may.length === 0 ? 'nothing outside its folder' : rule.may.join(', ');
    return `${file} imports ${target}: ${rule.from} may import ${may}`;
  }
  const [own, other] = [findLayer(file), findLayer(target)];
  const isClosed =
    restrictedImports.from.some((place) => isWithinPath(file, place)) &&
    restrictedImports.to.some((place) => isWithinPath(target, place));
  const isOwn = own === other && findLayerDirectory(file, own) === findLayerDirectory(target, own);
  if (!isClosed && other >= 0 && (isOwn || other < own)) return undefined;
  return upward;
}

function findLayerDirectory(file: string, layer: number): string | undefined {
  return layers[layer]?.find((place) => isWithinPath(file, place));
}

/** Tests and scripts may import anything, so they are not checked. */
function checkLayers(): string[] {
  const problems: string[] = [];
  for (const file of ['raft', 'storage', 'proto', 'src', 'jepsen'].flatMap(listSourceFiles)) {
    if (findLayer(file) < 0 && !importRules.some(({ from }) => isWithinPath(file, from))) {
      problems.push(`${file}: no layer is defined for its directory (scripts/check-layers.ts)`);
      continue;
    }
    const text = stripComments(readFileSync(join(projectRoot, file), 'utf8'));
    for (const target of listImports(file, text)) {
      const problem = findImportViolation(file, target);
      if (problem !== undefined) problems.push(problem);
    }
    const banned = isWithinPath(file, 'raft') ? bannedInRaftPattern.exec(text) : null;
    if (banned !== null)
      problems.push(`${file}: '${banned[0]}' is banned in raft/ (no I/O, clock or Promise)`);
  }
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
