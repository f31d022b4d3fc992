/**
 * Checks the process's file descriptor limit. RocksDB keeps every table file open, so a large data
 * set can exceed that limit.
 */
import { readFileSync } from 'node:fs';
import { fileLimitRemedy } from '../../storage/index.js';

/**
 * Returns a startup warning if the engine's table files use more than half of the file descriptor
 * limit.
 */
export function checkOpenTableFiles(
  statistics: Readonly<Record<string, number>>,
  filesMax = openFilesMax(),
): string | undefined {
  let tables = 0;
  for (const [name, value] of Object.entries(statistics))
    if (name.startsWith('num-files-at-level')) tables += value;
  // Leave half of the limit for sockets, the Raft log, and compaction, which briefly has both old
  // and new tables open.
  if (tables <= filesMax / 2) return undefined;
  return (
    `the state engine keeps ${tables} table files open, and this process may have ${filesMax} files open; ` +
    `at the limit the node stops: ${fileLimitRemedy}`
  );
}

/**
 * Returns the process's limit on open files, or Infinity if there is none or `/proc/self/limits` is
 * unavailable.
 */
export function openFilesMax(): number {
  try {
    const limits = readFileSync('/proc/self/limits', 'latin1');
    const [, files] = /^Max open files\s+(\d+)/m.exec(limits) ?? [];
    return files === undefined ? Number.POSITIVE_INFINITY : Number(files);
  } catch {
    return Number.POSITIVE_INFINITY;
  }
}
