/**
 * The list of skipped Redis tests, with reasons. The file is passed unchanged to the suite's
 * `--skipfile`.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';

export const skipFile = join(projectRoot, 'test/resp/redis-suite-skips.txt');

/**
 * Returns the reason for each skipped test, by name. A line that begins with # gives the reason for
 * the names below it.
 */
export function readSkips(): ReadonlyMap<string, string> {
  const skips = new Map<string, string>();
  let reason = '';
  for (const line of readFileSync(skipFile, 'utf8').split('\n')) {
    if (line.startsWith('#')) reason = line.slice(1).trim();
    else if (line !== '') skips.set(line, reason);
  }
  return skips;
}
