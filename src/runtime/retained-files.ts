/**
 * Keeps the content of files that the process can read now, but not after it has given up root's
 * privileges. A file that was not retained is read from the disk, so a renewed one is noticed.
 */
import { existsSync, readFileSync } from 'node:fs';

const retainedTexts = new Map<string, string>();

/** Makes the other functions of this module answer for `path` with `text` from now on. */
export function retainFile(path: string, text: string): void {
  retainedTexts.set(path, text);
}

export function readRetainedOrFile(path: string): string {
  return retainedTexts.get(path) ?? readFileSync(path, 'utf8');
}

export function isRetainedOrExists(path: string): boolean {
  return retainedTexts.has(path) || existsSync(path);
}
