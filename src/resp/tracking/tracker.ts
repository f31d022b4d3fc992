/**
 * Client-side caching on one node: tells Redis clients when keys that they may have cached change.
 *
 * While any client tracks, the node has one watch of all keys, so it sees the writes of every node
 * and protocol, and expiry. No invalidation is missed, for three reasons:
 *
 * - CLIENT TRACKING ON replies only when the watch is established.
 * - A key is tracked before its read starts, and an invalidation is sent after the replies of all
 *   commands that have started. The watch may lag, which only makes an invalidation redundant.
 * - After a gap, all caches are flushed once a new watch is established. If the watch fails, the
 *   clients are disconnected.
 */
import { toMapKey } from '../../runtime/bytes.js';
import type { KvError } from '../../runtime/errors.js';
import { trackingCounts } from '../../observe/keyspace-counts.js';
import { findDatabase, getDatabasePrefix } from '../../slots/databases.js';
import { toKvError } from '../../wire/status.js';
import { OwnWrites, type OwnChange } from './own-writes.js';
import { addToSet, PrefixTable, TrackingTable } from './tracking-table.js';

/** A connection that has tracking on. Names and prefixes have one character per byte. */
export interface TrackingClient {
  readonly database: number;
  /** True if the client does not want to be told of its own writes. */
  readonly isNoLoop: boolean;
  /** The prefixes of the broadcasting mode. */
  readonly prefixes: ReadonlySet<string>;
  mayRead(storedKey: Uint8Array): boolean;
  /** Sends an invalidation of these keys, or of the whole cache. */
  invalidate(names: readonly string[] | 'all'): void;
  disconnect(): void;
}

export interface ChangeSink {
  onEstablished(): void;
  onChanges(changes: readonly { readonly key: Uint8Array; readonly revision: number }[]): void;
  /** Called at most once. KV_COMPACTED means that changes were missed. */
  onEnd(error: KvError): void;
}

export interface TrackerOptions {
  readonly tableBytesMax: number;
  /** Watches all keys from now, and returns a function that cancels the watch. Throws KvError. */
  readonly watchAllKeys: (sink: ChangeSink) => () => void;
}

/** The keys to send to each broadcasting client. As in Redis, each prefix has its own message. */
type Broadcasts = Map<TrackingClient, Map<string, Set<string>>>;

/** One client may know a stored key by two names, so the table's keys start with the database. */
const toTableKey = (database: number, name: string): string => String.fromCharCode(database) + name;

export class Tracker {
  readonly table: TrackingTable<TrackingClient>;
  readonly prefixes = new PrefixTable<TrackingClient>();
  private readonly options: TrackerOptions;
  private readonly clients = new Set<TrackingClient>();
  private readonly ownWrites = new OwnWrites<TrackingClient>();
  /** The clients whose CLIENT TRACKING ON waits for the watch. */
  private readonly waiting: { onReady(): void; reject(error: KvError): void }[] = [];
  private cancelWatch: (() => void) | undefined;
  private isEstablished = false;
  private isDraining = false;

  constructor(options: TrackerOptions) {
    this.options = options;
    this.table = new TrackingTable(options.tableBytesMax);
  }

  get clientCount(): number {
    return this.clients.size;
  }

  /**
   * Calls `enable` once every later change is certain to be seen, and adds the client if that
   * returns true. Rejects with KvError.
   */
  add(client: TrackingClient, enable: () => boolean): Promise<void> {
    return new Promise((resolve, reject) => {
      const onReady = (): void => {
        if (enable()) this.clients.add(client);
        for (const prefix of client.prefixes) this.prefixes.add(prefix, client);
        resolve();
      };
      if (this.isEstablished) onReady();
      else this.waiting.push({ onReady, reject });
      if (this.cancelWatch === undefined) this.openWatch();
    });
  }

  remove(client: TrackingClient): void {
    this.clients.delete(client);
    this.table.removeClient(client);
    for (const prefix of client.prefixes) this.prefixes.remove(prefix, client);
    this.closeWatchIfUnused();
  }

  /** Called before a client's read starts, when its reply already has its place in the queue. */
  trackKeys(client: TrackingClient, keys: readonly Uint8Array[]): void {
    for (const key of keys) this.table.add(toTableKey(client.database, toMapKey(key)), client);
    this.table.evict((tableKey, reader) => {
      trackingCounts.evicted++;
      reader.invalidate([tableKey.slice(1)]);
    });
  }

  /**
   * Called before a client's write starts. The returned function takes its effect on each key. It
   * invalidates them at once, so that the client reads its own writes although the watch lags.
   */
  beginWrite(
    client: TrackingClient,
    storedKeys: readonly Uint8Array[],
    isBlocking: boolean,
  ): (changes: readonly OwnChange[]) => void {
    const indexes = new Map(storedKeys.map((key, index) => [toMapKey(key), { key, index }]));
    const writes = Array.from(indexes, ([name, { key, index }]) => ({
      key,
      index,
      // Events cannot be held for as long as a command blocks, so its own count as foreign.
      end: isBlocking ? undefined : this.ownWrites.begin(name, client),
    }));
    return (changes) => {
      const broadcasts: Broadcasts = new Map();
      for (const { key, index, end } of writes) {
        const change = changes[index] ?? 'none';
        const hasForeignEvent = end?.(change) === true;
        if (hasForeignEvent || change === 'shared' || (change !== 'none' && !client.isNoLoop))
          this.invalidateKey(key, (each) => each === client, broadcasts);
      }
      this.sendBroadcasts(broadcasts);
    };
  }

  /** Tells a client to drop its whole cache. */
  flush(client: TrackingClient): void {
    trackingCounts.flushed++;
    this.table.removeClient(client);
    client.invalidate('all');
  }

  /**
   * Called before a shutdown ends the watch. The clients are then flushed instead of disconnected,
   * because their connections are about to close after the replies to the commands in flight.
   */
  markDraining(): void {
    this.isDraining = true;
  }

  private flushAll(): void {
    for (const client of this.clients) this.flush(client);
  }

  private openWatch(): void {
    const sink: ChangeSink = {
      onEstablished: () => {
        this.isEstablished = true;
        this.ownWrites.clear();
        this.flushAll();
        for (const waiter of this.waiting.splice(0)) waiter.onReady();
        this.closeWatchIfUnused();
      },
      onChanges: (changes) => {
        const broadcasts: Broadcasts = new Map();
        for (const { key, revision } of changes) {
          const authors = this.ownWrites.absorb(toMapKey(key), revision);
          this.invalidateKey(key, (client) => authors?.has(client) !== true, broadcasts);
        }
        this.sendBroadcasts(broadcasts);
      },
      onEnd: (error) => {
        [this.cancelWatch, this.isEstablished] = [undefined, false];
        if (error.code === 'KV_COMPACTED') this.openWatch();
        else this.failClients(error);
      },
    };
    try {
      this.cancelWatch = this.options.watchAllKeys(sink);
    } catch (cause) {
      this.failClients(toKvError(cause));
    }
  }

  private failClients(error: KvError): void {
    for (const waiter of this.waiting.splice(0)) waiter.reject(error);
    if (this.isDraining) this.flushAll();
    else for (const client of this.clients) client.disconnect();
  }

  private closeWatchIfUnused(): void {
    if (this.clients.size > 0 || this.waiting.length > 0) return;
    this.cancelWatch?.();
    [this.cancelWatch, this.isEstablished] = [undefined, false];
    this.ownWrites.clear();
  }

  private invalidateKey(
    storedKey: Uint8Array,
    isTold: (client: TrackingClient) => boolean,
    broadcasts: Broadcasts,
  ): void {
    const home = findDatabase(storedKey);
    // Database 0 reaches the keys of a numbered database by their full names.
    for (const database of home === 0 ? [0] : [home, 0]) {
      const name = toMapKey(storedKey.subarray(getDatabasePrefix(database).length));
      const tableKey = toTableKey(database, name);
      for (const client of this.table.findClients(tableKey)) {
        if (!isTold(client)) continue;
        this.table.remove(tableKey, client);
        this.send(client, [name]);
      }
      // As in Redis, a prefix applies to all databases, because the client may use several.
      this.prefixes.forEachMatch(name, (client, prefix) => {
        if (database !== home && client.database !== 0) return;
        if (!isTold(client) || !client.mayRead(storedKey)) return;
        const namesByPrefix = broadcasts.get(client) ?? new Map<string, Set<string>>();
        broadcasts.set(client, namesByPrefix);
        addToSet(namesByPrefix, prefix, name);
      });
    }
  }

  private sendBroadcasts(broadcasts: Broadcasts): void {
    for (const [client, namesByPrefix] of broadcasts)
      for (const names of namesByPrefix.values()) this.send(client, [...names]);
  }

  private send(client: TrackingClient, names: readonly string[]): void {
    trackingCounts.changed += names.length;
    client.invalidate(names);
  }
}
