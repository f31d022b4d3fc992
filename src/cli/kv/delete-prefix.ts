/**
 * Implements `quorate del --prefix`. It calls DeleteRange, and then scans for the keys that this RPC skips:
 * leases and the keys of locks. If the cluster is below level 7, or a reply was lost, the scan deletes all keys.
 */
import type { KeyValueMessage, LeaseId } from '../../../proto/messages.js';
import { isTransientError } from '../../client/attempts.js';
import type { QuorateClient, SessionToken } from '../../client/index.js';
import { isLeaseOrTicket } from '../../slots/lock-tickets.js';
import { detailToError, toKvError } from '../../wire/status.js';

type DeletingClient = Pick<QuorateClient, 'deleteRange' | 'scan' | 'batch' | 'revoke'>;
type KeyFilter = (kv: KeyValueMessage) => boolean;

export interface DeletePrefixOptions {
  /**
   * A session token that is updated by every deletion, so that later reads with it see the
   * deletions.
   */
  readonly token?: SessionToken;
  /** Called after each batch with the number of keys deleted so far, also if a part of the batch failed. */
  readonly onProgress: (deleted: number) => void;
}

/**
 * Deletes every key that starts with `prefix`, including Redis collections. Leases with the prefix are revoked last,
 * which also deletes their other keys. Rejects at the first failed deletion.
 */
export async function deletePrefix(
  client: DeletingClient,
  prefix: Uint8Array,
  { onProgress, ...session }: DeletePrefixOptions,
): Promise<void> {
  let deleted = 0;
  let needsDeletion: KeyFilter = isLeaseOrTicket;
  try {
    const request = { prefix, onProgress: (count: number) => onProgress((deleted = count)) };
    if ((await client.deleteRange(request, session)).skipped === 0) return;
  } catch (thrown) {
    const error = toKvError(thrown);
    if (error.outcome === 'unknown' && isTransientError(error))
      console.error(
        `warning: deleting the rest key by key, and the count may be too low: ${error.message}`,
      );
    else if (error.code !== 'KV_UNIMPLEMENTED') throw error;
    needsDeletion = () => true;
  }
  await deleteScannedKeys(client, prefix, needsDeletion, {
    ...session,
    onProgress: (count) => onProgress(deleted + count),
  });
}

async function deleteScannedKeys(
  client: DeletingClient,
  prefix: Uint8Array,
  matches: KeyFilter,
  { onProgress, ...session }: DeletePrefixOptions,
): Promise<void> {
  let deleted = 0;
  const leases: LeaseId[] = [];
  // The scan gets no session token, so it is linearizable and misses no key that was written before it began.
  for await (const page of client.scan({ prefix, keysOnly: true, collections: true })) {
    const operations = [];
    for (const { key, type, revision } of page.kvs?.filter(matches) ?? [])
      if (type === 'lease') leases.push({ key: Buffer.from(key), revision });
      else operations.push({ delete: { key } });
    if (operations.length === 0) continue;
    const results = await client.batch(operations, session);
    deleted += results.filter((result) => result.delete?.existed === true).length;
    onProgress(deleted);
    const failure = results.find(({ error }) => error)?.error;
    if (failure) throw detailToError(failure);
  }
  for (const lease of leases)
    try {
      await client.revoke({ lease }, session);
      onProgress(++deleted);
    } catch (error) {
      if (toKvError(error).code !== 'KV_LEASE_GONE') throw error;
    }
}
