/** Reads the regression seeds, which once found a bug and run with every `npm test`. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';

/**
 * Parses a seed file in this directory. Each line has a seed and, after `#`, the bug that it found.
 */
export function keptSeeds(
  file: string,
): readonly { readonly seed: number; readonly found: string }[] {
  return readFileSync(join(projectRoot, 'test/sim', file), 'utf8')
    .split('\n')
    .filter((line) => /^\d/.test(line))
    .map((line) => {
      const [seed = '', found = ''] = line.split('#');
      return { seed: Number(seed), found: found.trim() };
    });
}
