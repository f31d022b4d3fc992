/**
 * Installs the production packages of another commit as hard links to those of this checkout, which
 * costs a fraction of `npm ci`.
 *
 * Invariant: the result has the packages that `npm ci --omit=dev` would install, because each must
 * be installed here at the same path and with the same integrity hash.
 */
import { copyFileSync, existsSync, linkSync, mkdirSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

interface LockedPackage {
  readonly integrity?: string;
  readonly dev?: boolean;
}

/** Maps paths such as `node_modules/pino` to their packages. */
type LockedPackages = Readonly<Record<string, LockedPackage>>;

function readLockFile(file: string): LockedPackages {
  return (JSON.parse(readFileSync(file, 'utf8')) as { packages: LockedPackages }).packages;
}

function linkFile(source: string, target: string): void {
  try {
    linkSync(source, target);
  } catch {
    // A link fails across file systems, and for files of another user.
    copyFileSync(source, target);
  }
}

function linkDirectory(source: string, target: string, skippedName?: string): void {
  mkdirSync(target, { recursive: true });
  for (const entry of readdirSync(source, { withFileTypes: true })) {
    if (entry.name === skippedName) continue;
    const link = entry.isDirectory() ? linkDirectory : linkFile;
    link(join(source, entry.name), join(target, entry.name));
  }
}

/** Returns false, and changes nothing, if the project in `target` needs a package that `source` lacks. */
export function linkPackages(source: string, target: string): boolean {
  // npm records in this file what it has really installed.
  const record = join(source, 'node_modules/.package-lock.json');
  if (!existsSync(record)) return false;
  const installed = readLockFile(record);
  const needed = Object.entries(readLockFile(join(target, 'package-lock.json'))).filter(
    ([path, { dev }]) => path !== '' && dev !== true,
  );
  const hasAll = needed.every(
    ([path, { integrity }]) => integrity !== undefined && installed[path]?.integrity === integrity,
  );
  if (!hasAll) return false;
  // A nested package has its own entry in the lock file.
  for (const [path] of needed)
    linkDirectory(join(source, path), join(target, path), 'node_modules');
  return true;
}
