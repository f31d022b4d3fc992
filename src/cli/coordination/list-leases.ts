/** Finds the leases of a cluster, for `quorate lease list` and `quorate kv dump`. */
import type { LeaseId } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../runtime/errors.js';

const concurrentReadsMax = 32;

export interface ListedLease {
  readonly id: LeaseId;
  readonly ttlMs: number;
  /** This is 0 if the node's version does not report it. */
  readonly remainingMs: number;
  readonly keys: readonly Uint8Array[];
}

/** Scans the keys with a prefix, and yields the leases among them. */
export async function* listLeases(
  client: QuorateClient,
  prefix: Uint8Array,
): AsyncGenerator<ListedLease, void> {
  for await (const { kvs = [] } of client.scan({ prefix, keysOnly: true, collections: true })) {
    const ids = kvs.filter(({ type }) => type === 'lease');
    while (ids.length > 0) {
      const reads = ids.splice(0, concurrentReadsMax).map((id) => readLease(client, id));
      yield* (await Promise.all(reads)).filter((lease) => lease !== undefined);
    }
  }
}

/** Returns undefined if the lease has ended. */
async function readLease(client: QuorateClient, id: LeaseId): Promise<ListedLease | undefined> {
  try {
    const { ttlMs = 0, remainingMs = 0, keys = [] } = await client.showLease({ lease: id });
    return { id, ttlMs, remainingMs, keys };
  } catch (error) {
    if (error instanceof KvError && error.code === 'KV_LEASE_GONE') return undefined;
    throw error;
  }
}
