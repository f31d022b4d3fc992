/** What commands on the bytes of a string have in common. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { CommandError } from '../../command.js';

/**
 * No node can be told to take larger values. A node refuses by its own limit what a command has made; this one stops a
 * command that would fill the memory before.
 */
export const stringBytesMax = 64 * 1024 * 1024;

export function checkLength(bytes: number): void {
  if (bytes > stringBytesMax)
    throw new CommandError('ERR string exceeds maximum allowed size (proto-max-bulk-len)');
}

/** Gives the key a string, and leaves its expiry as it is. */
export function keepExpiry(keys: Keyspace, key: Buffer, value: Buffer): void {
  keys.set(key, value, keys.getExpiry(key));
}

/** A copy of the string with zeros up to `length`, if it is shorter. */
export function padded(value: Buffer, length: number): Buffer {
  const copy = Buffer.alloc(Math.max(value.byteLength, length));
  value.copy(copy);
  return copy;
}
