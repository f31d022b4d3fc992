/** Converts a stored key to the entry that reads, listings, watches and transactions return. */
import type { KeyValueMessage, LeaseId } from '../../../proto/messages.js';
import type { Scope } from './scope.js';

export interface Entry<V> {
  readonly value: V;
  /** The number of the key's last write. Pass it to `ifRevision` or `check` for a compare-and-swap. */
  readonly revision: number;
  /** The expiry in milliseconds since 1970, by the shard's log time. Undefined if the key does not expire. */
  readonly expiresAtMs: number | undefined;
  /** The lease to which the key is attached. `entry` and `list` report it. */
  readonly lease?: LeaseId;
}

export interface ListEntry<V> extends Entry<V> {
  /** The key without the namespace. */
  readonly key: string;
}

/** An entry of `list({ keysOnly: true })`. */
export type KeyEntry = Omit<ListEntry<unknown>, 'value'>;

export function decodeEntry<V>(scope: Scope<V>, key: string, kv: KeyValueMessage): Entry<V> {
  return { value: scope.codec.decode(kv.value, scope.prefix + key), ...decodeMetadata(kv) };
}

export function decodeMetadata({
  revision,
  expiresAtMs,
  lease,
}: KeyValueMessage): Omit<KeyEntry, 'key'> {
  return {
    revision,
    expiresAtMs: expiresAtMs === 0 ? undefined : expiresAtMs,
    ...(lease && { lease }),
  };
}
