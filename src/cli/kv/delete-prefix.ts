/** Implements `quorate del --prefix`: scans the matching keys and deletes them page by page. The deletion is not atomic. */
import type { QuorateClient, SessionToken } from '../../client/index.js';
import { detailToError } from '../../wire/status.js';

export interface DeletePrefixOptions {
  /**
   * A session token that is updated by every deletion, so that later reads with it see the
   * deletions.
   */
  readonly token?: SessionToken;
  /** Called after each batch with the number of keys deleted so far, also if a part of the batch failed. */
  readonly onProgress: (deleted: number) => void;
}

/** Deletes every key that starts with `prefix`, including Redis collections. Rejects at the first failed deletion. */
export async function deletePrefix(
  client: Pick<QuorateClient, 'scan' | 'batch'>,
  prefix: Uint8Array,
  { onProgress, ...session }: DeletePrefixOptions,
): Promise<void> {
  let deleted = 0;
  // The scan gets no session token, so it is linearizable and misses no key that was written before it began.
  for await (const page of client.scan({ prefix, keysOnly: true, collections: true })) {
    const operations = (page.kvs ?? []).map(({ key }) => ({ delete: { key } }));
    if (operations.length === 0) continue;
    const results = await client.batch(operations, session);
    deleted += results.filter((result) => result.delete?.existed === true).length;
    onProgress(deleted);
    const failure = results.find(({ error }) => error)?.error;
    if (failure) throw detailToError(failure);
  }
}
