/** Creates small files and directories durably, so that they survive a power failure. */
import fs from 'node:fs';
import { dirname, resolve } from 'node:path';

/**
 * Replaces a file atomically: after a crash it has either the old or the new content. The new
 * content is durable when the function returns.
 */
export function writeFileDurably(path: string, text: string, mode = 0o666): void {
  const temporaryPath = `${path}.new`;
  fs.writeFileSync(temporaryPath, text, { flush: true, mode });
  renameDurably(temporaryPath, path);
}

/** Renames a file within one directory, and syncs that directory to make the rename durable. */
export function renameDurably(from: string, to: string): void {
  fs.renameSync(from, to);
  syncDirectory(dirname(to));
}

/** Creates a directory and any missing parents, and syncs the parent of each new directory. */
export function makeDirectoryDurably(path: string): void {
  const first = fs.mkdirSync(path, { recursive: true });
  if (first === undefined) return;
  const top = dirname(resolve(first));
  for (let parent = dirname(resolve(path)); parent.length >= top.length; parent = dirname(parent))
    syncDirectory(parent);
}

function syncDirectory(path: string): void {
  const directory = fs.openSync(path, 'r');
  try {
    fs.fsyncSync(directory);
  } finally {
    fs.closeSync(directory);
  }
}
