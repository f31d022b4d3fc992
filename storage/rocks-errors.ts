/** Turns the errors of the RocksDB binding into errors that name the directory and a remedy. */
import { join } from 'node:path';
import { EngineFailure, StateDamaged } from './engine.js';
import { findLockHolder } from './lock-holder.js';

/** Thrown when another running process has locked the engine's directory. */
export class EngineLocked extends Error {
  override readonly name = 'EngineLocked';
}

const isDiskFullError = (text: string): boolean => /no space left|quota exceeded/i.test(text);
const diskFullRemedy = 'disk (or quota) is full: free space there, then start the node again';
const isPermissionError = (text: string): boolean => /permission denied/i.test(text);
const isTooManyOpenFilesError = (text: string): boolean => text.includes('Too many open files');

/**
 * The remedy for "too many open files". RocksDB keeps every SST file open, and creates fewer,
 * larger files if it has more memory.
 */
export const fileLimitRemedy =
  'allow this process more open files (systemd: LimitNOFILE, shell: ulimit -n), or give it a larger ' +
  '--engine-memory-mib, with which tables are larger and fewer';

/**
 * These errors show that a file is damaged: a wrong checksum or size, a missing table, and a read that the
 * disk has failed. Errors that pass, such as a lack of memory or of file descriptors, do not match.
 */
const damagePatterns = [
  /\bCorruption\b/,
  /\bWhile (pread|reading)\b.*: (Input\/output error|Bad message|Structure needs cleaning)/,
  /\bEIO: .*, read\b/,
  /No such file or directory: .*\/(MANIFEST-\d+|\d+\.sst)\b/,
];

function describeError(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? `${error.message}: ${error.cause.message}` : error.message;
}

/** Returns a `StateDamaged` for `key` if the error shows a damaged file, and otherwise undefined. */
export function findDamage(cause: unknown, key?: Uint8Array): StateDamaged | undefined {
  const text = describeError(cause);
  // RocksDB calls every table corrupt that it cannot open, whatever the reason.
  if (isTooManyOpenFilesError(text) || isPermissionError(text) || isDiskFullError(text))
    return undefined;
  return damagePatterns.some((pattern) => pattern.test(text))
    ? new StateDamaged(text, key)
    : undefined;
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
  if (error instanceof EngineLocked) return error;
  const text = describeError(error);
  if (/\block (file|hold)\b/i.test(text)) return createLockedError(directory, { cause: error });
  const damage = error instanceof StateDamaged ? error : findDamage(error);
  if (damage !== undefined)
    return new StateDamaged(`state engine in ${directory} cannot be opened: ${damage.message}`);
  let remedy = '';
  if (isDiskFullError(text)) remedy = `. The ${diskFullRemedy}`;
  else if (isTooManyOpenFilesError(text)) remedy = `: ${fileLimitRemedy}`;
  else if (isPermissionError(text)) remedy = ": give the files to the node's user, with chown -R";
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
  let remedy = 'start it again, and replace its disk if the error returns';
  if (isDiskFullError(text)) remedy = `the ${diskFullRemedy}`;
  else if (isTooManyOpenFilesError(text)) remedy = fileLimitRemedy;
  return new EngineFailure(
    `state engine in ${directory}: ${operation} failed: ${text}. The node stops; ${remedy}`,
    { cause },
  );
}
