/** RocksDB keeps every table open: with much data they are more than a process may have open. */
import { readFileSync } from 'node:fs';
import { fileLimitRemedy } from '../../storage/index.js';

/** What is to be said at the start, while there is still time; `statistics`: of the engine. */
export function checkOpenTableFiles(
  statistics: Readonly<Record<string, number>>,
  filesMax = openFilesMax(),
): string | undefined {
  let tables = 0;
  for (const [name, value] of Object.entries(statistics))
    if (name.startsWith('num-files-at-level')) tables += value;
  // Sockets and the Raft log need some, too, and compaction has old and new tables open for a while.
  if (tables <= filesMax / 2) return undefined;
  return (
    `the state engine keeps ${tables} table files open, and this process may have ${filesMax} files open; ` +
    `at the limit the node stops: ${fileLimitRemedy}`
  );
}

/** Infinity where the system has no limit, or does not tell it as Linux does. */
export function openFilesMax(): number {
  try {
    const limits = readFileSync('/proc/self/limits', 'latin1');
    const [, files] = /^Max open files\s+(\d+)/m.exec(limits) ?? [];
    return files === undefined ? Number.POSITIVE_INFINITY : Number(files);
  } catch {
    return Number.POSITIVE_INFINITY;
  }
}
