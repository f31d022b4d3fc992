/**
 * Remembers which clients have read which keys, within a memory limit. Keys are strings of one
 * character per byte.
 */

/** The estimated memory of one client's entry for one key, without the key itself. */
const entryOverheadBytes = 256;
/** Eviction frees this share of the limit, because finding the oldest key is slow after deletions. */
const evictedShare = 1 / 64;

export class TrackingTable<Client> {
  bytes = 0;
  /** The number of pairs of a key and a client. */
  entryCount = 0;
  private readonly bytesMax: number;
  /** A map keeps the order of insertion, so the oldest key comes first. */
  private readonly clientsByKey = new Map<string, Set<Client>>();
  private readonly keysByClient = new Map<Client, Set<string>>();

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  get keyCount(): number {
    return this.clientsByKey.size;
  }

  add(key: string, client: Client): void {
    if (!addToSet(this.clientsByKey, key, client)) return;
    addToSet(this.keysByClient, client, key);
    this.bytes += key.length + entryOverheadBytes;
    this.entryCount++;
  }

  findClients(key: string): Iterable<Client> {
    return this.clientsByKey.get(key) ?? [];
  }

  remove(key: string, client: Client): void {
    if (!deleteFromSet(this.clientsByKey, key, client)) return;
    deleteFromSet(this.keysByClient, client, key);
    this.bytes -= key.length + entryOverheadBytes;
    this.entryCount--;
  }

  removeClient(client: Client): void {
    for (const key of this.keysByClient.get(client) ?? []) this.remove(key, client);
  }

  /** If the table is over its limit, removes the oldest keys and reports each of their clients. */
  evict(onEvicted: (key: string, client: Client) => void): void {
    if (this.bytes <= this.bytesMax) return;
    for (const [key, clients] of this.clientsByKey) {
      if (this.bytes <= this.bytesMax * (1 - evictedShare)) return;
      for (const client of clients) {
        this.remove(key, client);
        onEvicted(key, client);
      }
    }
  }
}

/** Finds the clients that follow a prefix of a key, with one lookup per distinct prefix length. */
export class PrefixTable<Client> {
  private readonly clientsByPrefix = new Map<string, Set<Client>>();
  private readonly prefixesByLength = new Map<number, Set<string>>();

  get prefixCount(): number {
    return this.clientsByPrefix.size;
  }

  add(prefix: string, client: Client): void {
    addToSet(this.clientsByPrefix, prefix, client);
    addToSet(this.prefixesByLength, prefix.length, prefix);
  }

  remove(prefix: string, client: Client): void {
    deleteFromSet(this.clientsByPrefix, prefix, client);
    if (!this.clientsByPrefix.has(prefix))
      deleteFromSet(this.prefixesByLength, prefix.length, prefix);
  }

  forEachMatch(key: string, visit: (client: Client, prefix: string) => void): void {
    for (const length of this.prefixesByLength.keys()) {
      if (length > key.length) continue;
      const prefix = key.slice(0, length);
      for (const client of this.clientsByPrefix.get(prefix) ?? []) visit(client, prefix);
    }
  }
}

/** Adds a value to the set at `key`, and returns whether it is new. */
export function addToSet<K, V>(sets: Map<K, Set<V>>, key: K, value: V): boolean {
  const set = sets.get(key);
  if (set?.has(value) === true) return false;
  if (set === undefined) sets.set(key, new Set([value]));
  else set.add(value);
  return true;
}

/** Deletes a value from the set at `key`, and the set if it is then empty. Returns whether it was there. */
function deleteFromSet<K, V>(sets: Map<K, Set<V>>, key: K, value: V): boolean {
  const set = sets.get(key);
  if (set?.delete(value) !== true) return false;
  if (set.size === 0) sets.delete(key);
  return true;
}
