/** Carries the lease or expiry of a key over to its next value. */
import type { KeyValueMessage, PutRequest } from '../../../proto/messages.js';
import { notAppliedError } from '../../runtime/errors.js';
import type { OperationOptions } from '../client-options.js';
import { describeKeys } from '../error-origin.js';
import type { KvClient } from '../kv-client.js';

/** The fields of a put that decide when its key ends. */
export type Lifetime = Pick<PutRequest, 'ttlMs' | 'lease' | 'keepExpiry'>;

/**
 * Returns the lifetime that a key had when the call last found it. If the key has vanished since then,
 * its next value must not become permanent: it gets the rest of that lifetime, and fails if none is left.
 */
export async function keepLifetime(
  client: KvClient,
  { key, expiresAtMs, lease }: KeyValueMessage,
  hasVanished: boolean,
  options: OperationOptions,
): Promise<Lifetime> {
  if (expiresAtMs === 0) return lease ? { lease } : {};
  // The client's clock may differ from the shard's log time.
  const remainingMs = expiresAtMs - (await client.readLogTime(key, options));
  if (hasVanished && remainingMs <= 0)
    throw notAppliedError(
      'KV_EXPIRED',
      `${describeKeys([key])} has expired during its update: to create it again, pass ttlMs`,
    );
  // The TTL applies if the key has vanished, and on a node of 0.6.0, which ignores `keepExpiry`.
  return { ttlMs: Math.max(1, remainingMs), keepExpiry: true };
}
