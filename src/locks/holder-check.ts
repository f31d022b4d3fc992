/**
 * Detects a lock whose holder has no lease, and so will never release it. Any key below a lock's prefix
 * joins its queue: for example, a put of `lock/{report}/note` holds the lock `report` for ever.
 */
import { asBuffer } from '../runtime/bytes.js';
import type { KeyValue } from '../shard/apply/command.js';
import type { LockStore } from './lock-store.js';

/** A message shows at most this many bytes of a key. */
const shownKeyBytesMax = 256;

/** Returns true if neither a lease nor a TTL will remove the holder of the queue at `prefix`. */
export async function isPermanentHolder(
  store: Pick<LockStore, 'findLease' | 'readTicket'>,
  prefix: Uint8Array,
  { key, revision, lease, expiresAtMs }: KeyValue,
): Promise<boolean> {
  if (lease || expiresAtMs !== 0) return false;
  // A key that was queued before cluster level 6 does not name its lease, so look for the lease by its key.
  const at = prefix.length - '/'.length;
  const leaseKey = Buffer.concat([key.subarray(0, at), Buffer.from('.lease'), key.subarray(at)]);
  if ((await store.findLease(leaseKey)) !== undefined) return false;
  // The lease may have ended a moment ago and deleted the holder's key, so check that the key still exists.
  return (await store.readTicket(key))?.revision === revision;
}

export function describePermanentHolder(key: Uint8Array): string {
  const name = JSON.stringify(asBuffer(key).toString('utf8', 0, shownKeyBytesMax));
  return `the key ${name} holds a lock without a lease, and will never release it: delete that key`;
}
