/** Checks for the external programs that comparisons with other stores need. */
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
