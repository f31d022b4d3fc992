/**
 * The list of skipped Redis tests, with reasons.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';

export const skipFile = join(projectRoot, 'test/resp/redis-suite-skips.txt');
/** The tests that are also skipped in a numbered database. */
export const databaseSkipFile = join(projectRoot, 'test/resp/redis-suite-database-skips.txt');

/** The tests that are also skipped in database 0 of the plain port. */
export const shardedSkipFile = join(projectRoot, 'test/resp/redis-suite-sharded-skips.txt');

/**
 * Returns the reason for each skipped test, by name. A line that begins with # gives the reason for
 * the names below it.
 */
export function readSkips(file = skipFile): ReadonlyMap<string, string> {
  const skips = new Map<string, string>();
  let reason = '';
  for (const line of readFileSync(file, 'utf8').split('\n')) {
    if (line.startsWith('#')) reason = line.slice(1).trim();
    else if (line !== '') skips.set(line, reason);
  }
  return skips;
}
