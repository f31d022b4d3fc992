/**
 * The extra reply in which a job tells a tracking client's node what it did to each declared key. It
 * is an array of integers: the replaced revision, or one of two negative codes.
 */
import type { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { decodeReply } from '../protocol/reply-reader.js';
import { array, integer, type Reply } from '../protocol/reply.js';
import type { OwnChange } from './own-writes.js';

/** `shared` equals the revision that a keyspace returns for a key that an earlier job has changed. */
const codes = { shared: -1, none: -2 } as const;

/**
 * Called before a job runs. The result must be called when the job ends, and its result after the
 * commit, because later jobs of the same commit may change the keys too.
 */
export async function beginChangeReport(
  storedKeys: readonly Uint8Array[],
  keyspace: TransactionKeyspace,
): Promise<() => Promise<() => Reply>> {
  const { work } = keyspace;
  const revisions = await work.map(storedKeys, (key) => keyspace.getRevision(key));
  const startTests = await work.map(storedKeys, (key) => keyspace.createChangeTest(key));
  return async () => {
    const endTests = await work.map(storedKeys, (key, n) =>
      startTests[n]?.() === true ? keyspace.createChangeTest(key) : undefined,
    );
    const encode = (key: Uint8Array, n: number): number => {
      const hasChangedLater = endTests[n];
      if (hasChangedLater === undefined) return codes.none;
      if (hasChangedLater() || !keyspace.hasLastingChange(key)) return codes.shared;
      return revisions[n] ?? codes.shared;
    };
    return () => array(storedKeys.map(encode).map(integer));
  };
}

export function decodeChangeReport(report: Reply | undefined): readonly OwnChange[] {
  const decoded = report && decodeReply(report);
  if (decoded?.kind !== 'array') return [];
  return decoded.items.map((item) => {
    const code = item.kind === 'integer' ? Number(item.value) : codes.none;
    if (code >= 0) return code;
    return code === codes.shared ? 'shared' : 'none';
  });
}
