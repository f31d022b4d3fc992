/** Changes of a key that several commands make, together with their keyspace notifications. */
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { Value } from '../../../shard/values/value.js';

/** Deletes a key and returns whether it existed. */
export function deleteKey(keyspace: TransactionKeyspace, key: Buffer): boolean {
  const existed = keyspace.delete(key);
  if (existed) keyspace.notify('del', key);
  return existed;
}

/** Sets the expiry time of an existing key. A time in the past deletes the key, and 0 persists it. */
export function changeExpiry(
  keyspace: TransactionKeyspace,
  key: Buffer,
  expiresAtMs: number,
): void {
  if (expiresAtMs === 0 && keyspace.getExpiry(key) === 0) return;
  keyspace.setExpiry(key, expiresAtMs);
  if (expiresAtMs === 0) keyspace.notify('persist', key);
  else keyspace.notify(keyspace.get(key) === undefined ? 'del' : 'expire', key);
}

/** Replaces a key with the result of a command such as SINTERSTORE. Without one, deletes the key. */
export function storeResult(
  keyspace: TransactionKeyspace,
  key: Buffer,
  result: Value | undefined,
  event: KeyspaceEvent,
): void {
  if (result === undefined) deleteKey(keyspace, key);
  else {
    keyspace.set(key, result);
    keyspace.notify(event, key);
  }
}
