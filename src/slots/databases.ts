/**
 * Redis' numbered databases. Database 0 is the sharded keyspace that gRPC clients see. Database N
 * stores the key K as `{redis.dbN}K`. The first hash tag decides a key's slot, so all keys of a
 * numbered database share one slot, and permissions, backups and migrations treat them like any
 * other keys. Keys of database 0 may hash to that slot too.
 */
import { noKey, slotOf, type Slot } from './slot.js';

export const databaseCount = 16;

/** The databases that have a prefix, which are all but database 0. */
export const numberedDatabases: readonly number[] = Array.from(
  { length: databaseCount - 1 },
  (_, index) => index + 1,
);

const prefixes: readonly Buffer[] = [
  Buffer.from(noKey),
  ...numberedDatabases.map((database) => Buffer.from(`{redis.db${database}}`)),
];
const hashSlots: readonly Slot[] = prefixes.map(slotOf);

/** Returns the bytes with which a database's stored keys start. Database 0 has an empty prefix. */
export function getDatabasePrefix(database: number): Buffer {
  const prefix = prefixes[database];
  if (prefix === undefined) throw new RangeError(`there is no database ${database}`);
  return prefix;
}

/** Returns the hash slot of a numbered database. */
export function getDatabaseSlot(database: number): Slot {
  const slot = hashSlots[database];
  if (slot === undefined || database === 0)
    throw new RangeError(`database ${database} has no slot`);
  return slot;
}

/** Converts a key, or a key prefix, from the name that a client of `database` uses. */
export function toStoredKey<K extends Uint8Array>(database: number, key: K): K | Buffer {
  return database === 0 ? key : Buffer.concat([getDatabasePrefix(database), key]);
}

/** Returns the database that a stored key belongs to. */
export function findDatabase(storedKey: Uint8Array): number {
  if (storedKey[0] !== '{'.charCodeAt(0)) return 0;
  const isPrefix = (prefix: Buffer): boolean => prefix.equals(storedKey.subarray(0, prefix.length));
  // The empty prefix of database 0 comes first, and matches every key.
  return prefixes.findLastIndex(isPrefix);
}

export interface DatabaseSize {
  readonly keys: number;
  /** The number of keys that have a TTL. */
  readonly expires: number;
  readonly meanTtlMs: number;
}
