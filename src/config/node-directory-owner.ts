/** Applies `directory-owner.ts` to the data directory of a node, for `server` and `recover`. */
import { becomeOwner, explainForeignFile, type OwnerRequest } from './directory-owner.js';
import { findUp } from './find-up.js';

/** Matches the entries of a data directory that show who has run its node. */
const ownNames =
  /^(state|raft-log|instance-\d+|(identity|topology|rights|renewal|founders)\.json)$/;

/** Calls `becomeOwner` for a data directory, and returns the path that the command must use for it. */
export function becomeDataOwner(request: Omit<OwnerRequest, 'ownNames' | 'programFiles'>): string {
  // Make all files private to the user: they contain keys and values, and RocksDB creates most of
  // them. Instances inherit the umask.
  process.umask(0o077);
  // Worker threads load their modules from the installation whenever they start.
  const programFiles = [findUp('package.json'), import.meta.filename];
  if (request.startsProcesses === true) programFiles.push(process.execPath);
  return becomeOwner({ ...request, ownNames, programFiles });
}

/** Calls `explainForeignFile` for an error that was thrown when a data directory was opened. */
export function explainDataError(error: unknown, directory: string): unknown {
  return explainForeignFile(error, directory, ownNames);
}
