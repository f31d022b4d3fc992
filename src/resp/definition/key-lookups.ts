/** Counts the hits and misses of the commands that execute in a job, for INFO and `keymiss`. */
import { countLookup } from '../../observe/keyspace-counts.js';
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import type { Argv } from '../protocol/arguments.js';
import { extractKeys, type Command } from './command.js';
import { unitsPerTurn } from '../../shard/values/work-meter.js';

/** Counts each key of a read-only command. Called before it executes. Yields only for many keys. */
export function countKeyLookups(
  command: Command,
  argv: Argv,
  keyspace: TransactionKeyspace,
): Promise<void> | undefined {
  // The read-only commands that scripts cannot call, WATCH and EVAL_RO, read no value themselves.
  if (!command.flags.includes('readonly') || command.forbiddenInScripts) return undefined;
  const keys = extractKeys(command, argv);
  const count = (key: Buffer): void => {
    const isFound = keyspace.getType(key) !== undefined;
    countLookup(isFound);
    if (!isFound) keyspace.notify('keymiss', key);
  };
  if (keys.length > unitsPerTurn) return keyspace.work.forEach(keys, count);
  for (const key of keys) count(key);
  return undefined;
}
