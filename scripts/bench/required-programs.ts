/** Checks for the external programs that comparisons with other stores need. */
import { execFileSync } from 'node:child_process';
import { accessSync, constants } from 'node:fs';
import { delimiter, join } from 'node:path';

export function isInstalled(program: string): boolean {
  return (process.env['PATH'] ?? '').split(delimiter).some((folder) => {
    try {
      accessSync(join(folder, program), constants.X_OK);
      return true;
    } catch {
      return false;
    }
  });
}

/** Prints the version of another store, which belongs with every figure that is compared with it. */
export function printVersion(program: string): void {
  console.log(execFileSync(program, ['--version'], { encoding: 'utf8' }).split('\n')[0]);
}

/**
 * Throws an error with the install command if a program is missing. `packages` maps each program to
 * its Debian package.
 */
export function requirePrograms(packages: Readonly<Record<string, string>>): void {
  const missing = Object.entries(packages).filter(([program]) => !isInstalled(program));
  if (missing.length === 0) return;
  const [programs, names] = [0, 1].map((at) => missing.map((each) => each[at]).join(' '));
  throw new Error(`not installed: ${programs}. On Debian: apt-get install ${names}`);
}
