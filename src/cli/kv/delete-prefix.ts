/** Implements `quorate del --prefix`: scans the matching keys and deletes them page by page. The deletion is not atomic. */
import type { LeaseId } from '../../../proto/messages.js';
import type { QuorateClient, SessionToken } from '../../client/index.js';
import { detailToError, toKvError } from '../../wire/status.js';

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
  client: Pick<QuorateClient, 'scan' | 'batch' | 'revoke'>,
  prefix: Uint8Array,
  { onProgress, ...session }: DeletePrefixOptions,
): Promise<void> {
  let deleted = 0;
  const leases: LeaseId[] = [];
  // The scan gets no session token, so it is linearizable and misses no key that was written before it began.
  for await (const page of client.scan({ prefix, keysOnly: true, collections: true })) {
    const operations = [];
    for (const { key, type, revision } of page.kvs ?? [])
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
