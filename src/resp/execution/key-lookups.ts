/** Counts the hits and misses of the commands that execute in a job, for INFO and `keymiss`. */
import { countLookup } from '../../observe/keyspace-counts.js';
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { extractKeys, type Argv, type Command } from '../command.js';

/** Counts each key of a read-only command. Called before the command executes. */
export function countKeyLookups(command: Command, argv: Argv, keyspace: TransactionKeyspace): void {
  // The read-only commands that scripts cannot call, WATCH and EVAL_RO, read no value themselves.
  if (!command.flags.includes('readonly') || command.forbiddenInScripts) return;
  for (const key of extractKeys(command, argv)) {
    const isFound = keyspace.getType(key) !== undefined;
    countLookup(isFound);
    if (!isFound) keyspace.notify('keymiss', key);
  }
}
