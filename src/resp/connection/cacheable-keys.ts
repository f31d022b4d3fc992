/** Decides what a command means for the cache of a client that has tracking on. */
import { extractKeys, type Command } from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import type { ClientTracking } from '../tracking/client-tracking.js';

/** Returns the keys whose values a client may cache after this command. */
export function findCacheableKeys(command: Command, argv: Argv): readonly Buffer[] {
  const isRead = command.flags.includes('readonly') || command.group === 'scripting';
  return isRead ? extractKeys(command, argv) : [];
}

/** Called before a command starts, when its reply already has its place in the queue. */
export function trackCommand(
  tracking: ClientTracking,
  command: Command,
  argv: Argv,
  transactionKeys?: readonly Buffer[],
): void {
  if (tracking.settings === undefined) return;
  // FLUSHALL and FLUSHDB are the only writes that a node executes itself.
  if (command.kind === 'node' && command.flags.includes('write')) tracking.flush();
  else tracking.trackKeys(transactionKeys ?? findCacheableKeys(command, argv));
}

/** Called after a blocking command that invalidations have overtaken, perhaps those of its keys. */
export function invalidateBlockedRead(
  tracking: ClientTracking,
  command: Command,
  argv: Argv,
): void {
  const names = findCacheableKeys(command, argv).map((key) => key.toString('latin1'));
  if (names.length > 0) tracking.invalidate(names);
}
