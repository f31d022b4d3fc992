/** Reads the values and expiry times of many keys from one source server, in one transaction. */
import { groupBy } from '../../../runtime/collections.js';
import { slotOf } from '../../../slots/slot.js';
import {
  isCluster,
  KeyRejected,
  type RedisArgv,
  type RedisConnection,
  type Reply,
} from '../connection.js';
import { findExpiryQuery } from '../dialects.js';

/** The state of a key at one moment. */
export interface Dump {
  /** The reply to DUMP, or undefined if the key is absent. */
  readonly payload: Buffer | undefined;
  /** The expiry in Unix milliseconds, or 0 if the key has none. */
  readonly expiresAtMs: number;
  /** The replication offset of that moment, or -1 if it is unknown. */
  readonly offset: number;
}

export type KeyDump<Key> = readonly [Key, Dump | KeyRejected];

/** Returns each key with its dump, or with the reason why the server refuses to dump it. */
export async function readDumps<Key extends { readonly key: Buffer }>(
  connection: RedisConnection,
  keys: readonly Key[],
  readsOffset: boolean,
): Promise<readonly KeyDump<Key>[]> {
  const query = findExpiryQuery(connection);
  const readGroups = async (groups: Iterable<readonly Key[]>): Promise<KeyDump<Key>[]> =>
    (await Promise.all(Array.from(groups, readGroup))).flat();
  const readGroup = async (group: readonly Key[]): Promise<KeyDump<Key>[]> => {
    const commands: RedisArgv[] = [];
    for (const { key } of group) commands.push(['DUMP', key], [query.command, key]);
    if (readsOffset) commands.push(['ROLE']);
    try {
      const replies = await connection.readAtomically(commands);
      const offset = readsOffset ? findOffset(replies.at(-1) ?? null) : -1;
      return group.map((key, at) => {
        const [payload, expiry] = [replies[2 * at], Number(replies[2 * at + 1])];
        const expiresAtMs = Math.max(0, query.toExpiry(expiry));
        return [
          key,
          { payload: Buffer.isBuffer(payload) ? payload : undefined, expiresAtMs, offset },
        ];
      });
    } catch (error) {
      if (!(error instanceof KeyRejected)) throw error;
      // The error does not name its key, so each key is read again alone.
      return group.length > 1
        ? readGroups(group.map((key) => [key]))
        : group.map((key) => [key, error]);
    }
  };
  // A node of a Redis Cluster refuses a transaction with keys of several slots, even if it has them all.
  return isCluster(connection.info)
    ? readGroups([...groupBy(keys, ({ key }) => slotOf(key)).values()])
    : readGroup(keys);
}

/** Returns the replication offset from a reply to ROLE. A replica reports -1 while its link to its primary is down. */
function findOffset(role: Reply): number {
  const parts = role as readonly Reply[];
  return Number(parts[String(parts[0]) === 'master' ? 1 : 4]);
}
