/**
 * Selects the test files that a change can affect, for `npm run test:changed`. This is a guess that
 * saves time, and CI still runs everything.
 *
 * A quick file is selected if it imports a changed module, directly or not. The other files import or
 * start nearly the whole product, so only changed test code and the table below select them.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { projectRoot } from '../project-root.js';
import { findTier, listTestFiles } from '../test-files.js';
import { matchesName } from './unit.js';

/** This table names the tests that imports cannot select, for each part of the source. The first match decides. */
export const testsBySource: Readonly<Record<string, readonly string[]>> = {
  raft: ['sim/core-sim', 'processes/cluster/failover'],
  storage: ['processes/node/disk-errors', 'processes/cluster/catch-up'],
  proto: ['release/surface'],
  jepsen: ['jepsen/checkers'],
  'scripts/bundle-cli.ts': ['cli/bundle'],
  'scripts/bundle-client.ts': ['processes/compat/client-package'],
  'scripts/bundle-node.ts': ['processes/cluster/node-hosts'],
  'scripts/runner': ['scripts/verify'],
  'scripts/verify.ts': ['scripts/verify'],
  '.ci': ['scripts/verify'],
  'docs/deploy': ['processes/deploy'],
  'src/api': ['processes/node/grpc-port', 'processes/node/bad-input'],
  'src/auth': ['processes/security'],
  'src/backup/format': ['processes/backup', 'processes/points'],
  'src/backup/points': ['processes/points'],
  'src/backup/recording': ['processes/points'],
  'src/backup/retention': ['processes/backup', 'processes/points'],
  'src/backup/standby': ['processes/standby'],
  'src/backup': ['processes/backup'],
  'src/cli/backup': ['processes/backup', 'cli/backup/commands'],
  'src/cli/redis': ['processes/redis/import', 'processes/redis/redis-export'],
  'src/cli/standby': ['processes/standby'],
  'src/cli': ['processes/cli'],
  'src/client': ['processes/client'],
  'src/cluster': ['sim/operator', 'processes/cluster'],
  'src/config': ['processes/node'],
  'src/dashboard': ['processes/node/dashboard-api', 'browser'],
  'src/group': ['sim/node/node-sim', 'processes/cluster/catch-up'],
  'src/instances': ['processes/node/instances'],
  'src/locks': ['processes/client/locks', 'processes/cluster/lock-rpcs'],
  'src/meta': ['processes/cluster'],
  'src/node': ['processes/node'],
  'src/rdb': ['processes/redis/import', 'processes/redis/redis-export'],
  'src/resp': ['processes/redis'],
  'src/router': ['processes/cluster/sharded', 'processes/transactions'],
  'src/shard/migration': ['processes/migration'],
  'src/shard/transactions': ['sim/txn', 'processes/transactions'],
  'src/shard': ['sim/node/node-sim'],
  'src/testing': ['testing/linearizability', 'processes/cluster/client-faults'],
  'src/transport': ['processes/cluster/failover'],
  'src/watch': ['sim/watch', 'processes/watch'],
};

/** A change to these can move the text of a mutant. */
const mutatedFilePattern = /^(src|raft|storage|scripts\/mutants)\//;
/** Every quick file depends on these, and on the modules that .mocharc.json names. */
const globalFilePattern = /^(package(-lock)?\.json|tsconfig\.json|\.mocharc\.json|proto\/.*)$/;

function runGit(...args: readonly string[]): string {
  return execFileSync('git', args, { cwd: projectRoot, encoding: 'utf8', maxBuffer: Infinity });
}

/** Lists the files that differ from the point where this branch left `base`, including new and uncommitted ones. */
export function listChangedPaths(base: string | undefined): readonly string[] {
  const hasOrigin = runGit('branch', '--remotes', '--list', 'origin/main') !== '';
  const fork = runGit('merge-base', 'HEAD', base ?? (hasOrigin ? 'origin/main' : 'main')).trim();
  const changed = runGit('diff', '-z', '--name-only', '--no-renames', fork);
  const added = runGit('ls-files', '-z', '--others', '--exclude-standard');
  return `${changed}${added}`.split('\0').filter((path) => path !== '');
}

/** Maps each source file to the compiled code, in which the imports of mere types are gone. */
export function readModules(): ReadonlyMap<string, string> {
  const modules = new Map<string, string>();
  for (const path of readdirSync(join(projectRoot, 'dist'), {
    recursive: true,
    encoding: 'utf8',
  })) {
    const source = path.replace(/\.js$/, '.ts');
    if (path.endsWith('.js') && existsSync(join(projectRoot, source)))
      modules.set(source, readFileSync(join(projectRoot, 'dist', path), 'utf8'));
  }
  return modules;
}

/** Maps each module to those that name it: in an import, or as the program of a worker or child. */
function indexImporters(
  modules: ReadonlyMap<string, string>,
): ReadonlyMap<string, readonly string[]> {
  const importers = new Map<string, string[]>();
  for (const [source, code] of modules)
    for (const [, stem = ''] of code.matchAll(/'([\w./-]+)\.js'/g)) {
      const target = join(dirname(source), `${stem}.ts`);
      importers.set(target, [...(importers.get(target) ?? []), source]);
    }
  return importers;
}

/** Tests read other files than modules, such as pages and data, by their name or from a directory. */
function findReaders(path: string, modules: ReadonlyMap<string, string>): readonly string[] {
  const testModules = [...modules].filter(([source]) => source.startsWith('test/'));
  const select = (text: string): readonly string[] =>
    testModules.filter(([, code]) => code.includes(text)).map(([source]) => source);
  const byName = select(basename(path));
  return byName.length > 0 || !path.startsWith('test/')
    ? byName
    : select(`${basename(dirname(path))}'`);
}

/** Returns the test files for the changed paths, which are relative to the project's root. */
export function selectTestFiles(
  paths: readonly string[],
  modules: ReadonlyMap<string, string>,
): readonly string[] {
  const importers = indexImporters(modules);
  const addImporters = (start: readonly string[]): ReadonlySet<string> => {
    const reached = new Set(start);
    for (const module of reached)
      for (const importer of importers.get(module) ?? []) reached.add(importer);
    return reached;
  };
  const changedModules = paths.flatMap((path) =>
    path.endsWith('.ts') ? path : findReaders(path, modules),
  );
  const affected = addImporters(changedModules);
  const affectedByTestCode = addImporters(
    changedModules.filter((path) => path.startsWith('test/')),
  );
  const patterns = paths.flatMap(
    (path) =>
      Object.entries(testsBySource).find(([source]) => matchesName(source, path))?.[1] ?? [],
  );
  if (paths.some((path) => mutatedFilePattern.test(path))) patterns.push('mutants');
  const mochaConfig = readFileSync(join(projectRoot, '.mocharc.json'), 'utf8');
  const isGlobal = paths.some(
    (path) =>
      globalFilePattern.test(path) || mochaConfig.includes(`dist/${path.replace(/ts$/, 'js')}`),
  );
  return listTestFiles().filter((file) => {
    const source = `test/${file}.test.ts`;
    if (findTier(file) === 'quick' && (isGlobal || affected.has(source))) return true;
    return affectedByTestCode.has(source) || patterns.some((pattern) => matchesName(pattern, file));
  });
}
