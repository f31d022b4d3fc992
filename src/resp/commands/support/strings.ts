/** Helpers that the string, bitmap and HyperLogLog commands share. */
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { CommandError } from '../../command.js';

/**
 * The largest value size limit that a node can be configured with. The node checks its configured
 * limit only after a command has built the value. Commands check this bound earlier, so that
 * building the value cannot exhaust memory.
 */
export const stringBytesMax = 64 * 1024 * 1024;

export function checkStringLength(bytes: number): void {
  if (bytes > stringBytesMax)
    throw new CommandError('ERR string exceeds maximum allowed size (proto-max-bulk-len)');
}

/** Stores a string at the key, keeps the key's expiry time, and reports the event. */
export function setKeepingExpiry(
  keyspace: TransactionKeyspace,
  key: Buffer,
  value: Buffer,
  event: KeyspaceEvent,
): void {
  keyspace.set(key, value, keyspace.getExpiry(key));
  keyspace.notify(event, key);
}

/** Returns a copy of the string, padded with zero bytes to at least `length` bytes. */
export function copyWithPadding(value: Buffer, length: number): Buffer {
  const copy = Buffer.alloc(Math.max(value.byteLength, length));
  value.copy(copy);
  return copy;
}
