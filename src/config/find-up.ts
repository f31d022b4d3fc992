import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';

/**
 * Finds the nearest file with this name in this module's directory or an ancestor. Throws if there
 * is none.
 */
export function findUp(name: string): string {
  for (let directory = import.meta.dirname; ; directory = dirname(directory)) {
    const candidate = join(directory, name);
    if (existsSync(candidate)) return candidate;
    if (dirname(directory) === directory)
      throw new Error(`${name} not found above ${import.meta.dirname}`);
  }
}
