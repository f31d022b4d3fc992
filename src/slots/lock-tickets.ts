/** Recognizes the keys that a count or deletion of a range skips, for both nodes and the CLI. */
import type { KeyValueMessage } from '../../proto/messages.js';

const lockLeasePattern = /(lock\/\{[^{}]+\})\.lease(\/[^/]+)$/;

/**
 * Returns true for a lease, and for a contender's key in the queue of a lock. Deleting that key would
 * pass the lock on while its holder still works. A key `lock/{NAME}/ID` counts as a
 * contender's only if it is attached to the lease `lock/{NAME}.lease/ID`.
 */
export function isLeaseOrTicket({
  key,
  type,
  lease,
}: Pick<KeyValueMessage, 'key' | 'type' | 'lease'>): boolean {
  if (!lease) return type === 'lease';
  const ticket = Buffer.from(lease.key).toString('latin1').replace(lockLeasePattern, '$1$2');
  return Buffer.from(ticket, 'latin1').equals(key);
}
