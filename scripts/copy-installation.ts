/** Copies the built program, for tests that need another RocksDB binding than the project's own. */
import { cpSync, mkdirSync, readdirSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from './project-root.js';

const programPaths = [
  'package.json',
  'proto',
  'dist/src',
  'dist/raft',
  'dist/storage',
  'dist/proto',
];

/** Compiled files come from the running build, which for a mutant is not the project's `dist/`. */
const locate = (path: string): string =>
  path.startsWith('dist/')
    ? join(import.meta.dirname, '..', path.slice('dist/'.length))
    : join(projectRoot, path);

/** Copies the program and `extraPaths` to `root`, and links every package except "rocksdb". */
export function copyInstallation(root: string, extraPaths: readonly string[] = []): void {
  for (const path of [...programPaths, ...extraPaths])
    cpSync(locate(path), join(root, path), {
      recursive: true,
      filter: (from) => !/\.(map|ts)$/.test(from),
    });
  mkdirSync(join(root, 'node_modules'));
  for (const name of readdirSync(join(projectRoot, 'node_modules')))
    if (name !== 'rocksdb')
      symlinkSync(join(projectRoot, 'node_modules', name), join(root, 'node_modules', name));
}

/**
 * Adds the package "rocksdb" to a copy, without any binary. It contains no links, so that a binding
 * that is compiled there cannot end up in the project's own node_modules.
 */
export function copyBindingSource(root: string): void {
  const source = join(projectRoot, 'node_modules/rocksdb');
  for (const name of readdirSync(source))
    if (!/^(build|deps|prebuilds)/.test(name))
      cpSync(join(source, name), join(root, 'node_modules/rocksdb', name), {
        recursive: true,
        dereference: true,
      });
}
