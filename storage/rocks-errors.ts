/** Turns the errors of the RocksDB binding into errors that name the directory and a remedy. */
import { join } from 'node:path';
import { EngineFailure, ScanCorrupt } from './engine.js';
import { findLockHolder } from './lock-holder.js';

/** Thrown when another running process has locked the engine's directory. */
export class EngineLocked extends Error {
  override readonly name = 'EngineLocked';
}

const isDiskFullError = (text: string): boolean => /no space left|quota exceeded/i.test(text);
const diskFullRemedy = 'disk (or quota) is full: free space there, then start the node again';
const isCorruptionError = (text: string): boolean => /\bCorruption\b/.test(text);
const isTooManyOpenFilesError = (text: string): boolean => text.includes('Too many open files');

/**
 * The remedy for "too many open files". RocksDB keeps every SST file open, and creates fewer,
 * larger files if it has more memory.
 */
export const fileLimitRemedy =
  'allow this process more open files (systemd: LimitNOFILE, shell: ulimit -n), or give it a larger ' +
  '--engine-memory-mib, with which tables are larger and fewer';

/** The remedy for damaged files. It keeps the Raft log, and with it the node's votes (D744). */
const damagedFilesRemedy =
  'rename only the directory `state` while the node is stopped, and start it again. Do so on one node at a ' +
  'time, and only if each of its groups, including the metadata group, has an intact voter on another ' +
  'node; otherwise restore a backup. Keep the old directory until `quorate cluster check` passes. If the ' +
  'error returns, the disk is failing: replace the node';

function describeError(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? `${error.message}: ${error.cause.message}` : error.message;
}

/** Returns a `ScanCorrupt` if RocksDB has reported a bad block, and otherwise undefined. */
export function findCorruption(cause: unknown): ScanCorrupt | undefined {
  const text = describeError(cause);
  return isCorruptionError(text) ? new ScanCorrupt(text, { cause }) : undefined;
}

/** Returns true if RocksDB did not open a database only because it exists, or because it does not. */
export function isRefusedByOptions(error: unknown): boolean {
  return /\((error_if_exists is true|create_if_missing is false)\)/.test(describeError(error));
}

export function createLockedError(directory: string, options?: ErrorOptions): EngineLocked {
  const pid = findLockHolder(join(directory, 'LOCK'));
  const holder = pid === undefined ? 'another process' : `another process (pid ${pid})`;
  return new EngineLocked(
    `data directory: ${directory} is in use by ${holder}: stop the node that runs there, or ` +
      'give this one a directory of its own (--data-directory)',
    options,
  );
}

export function createOpenError(directory: string, error: unknown): Error {
  const text = describeError(error);
  if (/\block (file|hold)\b/i.test(text)) return createLockedError(directory, { cause: error });
  let remedy = '';
  if (isDiskFullError(text)) remedy = `. The ${diskFullRemedy}`;
  else if (isTooManyOpenFilesError(text)) remedy = `: ${fileLimitRemedy}`;
  else if (/permission denied/i.test(text))
    remedy = ": give the files to the node's user, with chown -R";
  else if (isCorruptionError(text)) remedy = `. Its files are damaged: ${damagedFilesRemedy}`;
  return new EngineFailure(`state engine in ${directory} cannot be opened: ${text}${remedy}`, {
    cause: error,
  });
}

export function createOperationError(
  directory: string,
  operation: string,
  cause: unknown,
): EngineFailure {
  const text = describeError(cause);
  let remedy = `if the files are damaged, ${damagedFilesRemedy}`;
  if (isDiskFullError(text)) remedy = `the ${diskFullRemedy}`;
  else if (isTooManyOpenFilesError(text)) remedy = fileLimitRemedy;
  return new EngineFailure(
    `state engine in ${directory}: ${operation} failed: ${text}. The node stops; ${remedy}`,
    { cause },
  );
}
