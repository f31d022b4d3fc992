/** The key-value operations of `connect()`: string keys and typed values on top of `QuorateClient`. */
import type { GetReply, KeyValueMessage } from '../../../proto/messages.js';
import { invalid, KvError } from '../../runtime/errors.js';
import { asBuffer } from '../../runtime/bytes.js';
import { detailToError } from '../../wire/status.js';
import {
  observeLeader,
  readLeader,
  type Leader,
  type ObserveOptions,
} from '../coordination/election.js';
import { decodeLeaseId } from '../coordination/lease-id.js';
import { createLeaseKey, defaultLeaseTtlMs, type Lease } from '../coordination/lease.js';
import { acquireLock, tryAcquireLock, type Lock, type LockOptions } from '../coordination/lock.js';
import {
  connectionRules,
  watchStartRules,
  type ConnectionListeners,
  type KeyWatchEvent,
  type Watch,
  type WatchEventBase,
  type WatchMark,
  type WatchStart,
} from '../coordination/watch.js';
import { nameKeys } from '../error-origin.js';
import { transact, type TransactionFunction } from '../optimistic/transact.js';
import { updateKey } from '../optimistic/update.js';
import { bytesCodec, createJsonCodec, decodeKey } from './codecs.js';
import { decodeEntry, decodeMetadata, type Entry, type KeyEntry, type ListEntry } from './entry.js';
import { listEntries } from './list.js';
import { isHiddenLockKey } from './lock-keys.js';
import {
  arrayRule,
  booleanRule,
  checkArgument,
  checkNoArguments,
  checkOptions,
  deleteRules,
  incrementRules,
  integerRule,
  leaseRules,
  listRules,
  putRules,
  readRules,
  requestRules,
  stringRule,
  type CountOptions,
  type DeleteOptions,
  type DeleteRangeOptions,
  type IncrementOptions,
  type KeyListOptions,
  type LeaseOptions,
  type ListOptions,
  type OptionRules,
  type PutOptions,
  type ReadOptions,
  type RequestOptions,
  type TransactOptions,
  type UpdateOptions,
} from './options.js';
import { countKeys, deleteKeys } from './ranges.js';
import {
  encodeKey,
  recoverWriteResult,
  sendPut,
  StoreView,
  toConsistencyFields,
  toOperationOptions,
  type PutResult,
} from './scope.js';
import { KvTransaction } from './transaction.js';

/** `timeoutMs` limits the time until the watch is established, and `signal` ends it. */
export interface WatchOptions
  extends WatchStart, ConnectionListeners, Omit<RequestOptions, 'sessionToken'> {
  /** Watches only this key. */
  readonly key?: string | undefined;
  /** Watches the keys that start with this prefix. Without `key` and `prefix`, the whole namespace is watched. */
  readonly prefix?: string | undefined;
}

interface KeyChange extends WatchEventBase {
  /** The key without the namespace. */
  readonly key: string;
  readonly revision: number;
}

/** An event of `KvStore.watch`. `collection` means that the key now holds a Redis collection of this `type`. */
export type StoreEvent<V> =
  | WatchMark
  | (KeyChange & Entry<V> & { readonly kind: 'put' })
  | (KeyChange & { readonly kind: 'delete' | 'expired' })
  | (KeyChange & { readonly kind: 'collection'; readonly type: string });

/** A change whose key or value the view cannot decode. Invalid UTF-8 in `key` is replaced with U+FFFD. */
export interface UndecodableEvent extends KeyChange {
  readonly kind: 'undecodable';
  readonly error: KvError;
}

export interface TolerantWatchOptions extends WatchOptions {
  /** Yields an `undecodable` event where the watch would otherwise end with KV_WRONG_TYPE. */
  readonly yieldUndecodable: boolean;
}

const watchRules: OptionRules<TolerantWatchOptions> = {
  yieldUndecodable: booleanRule,
  ...connectionRules,
  key: stringRule,
  prefix: stringRule,
  ...watchStartRules,
  timeoutMs: requestRules.timeoutMs,
  signal: requestRules.signal,
};

/** A view of the keys in one namespace, with values of type `V`. Operations reject with `KvError`. */
export class KvStore<V> extends StoreView<V> {
  /**
   * Returns a view that prepends `prefix` to every key. Namespaces nest, and share the connection.
   *
   * @example
   * await kv.namespace('city:').put('1', 'Oslo');
   * console.log(await kv.get('city:1')); // Oslo
   */
  namespace(prefix: string): KvStore<V> {
    checkArgument('prefix', prefix, stringRule, "namespace('user:')");
    return new KvStore({ ...this.scope, prefix: this.scope.prefix + prefix });
  }

  /**
   * Returns a view of the same keys with JSON values. The type `T` is not checked at run time.
   *
   * @example
   * const products = kv.namespace('product:').json<{ cents: number }>();
   * await products.put('tea', { cents: 450 });
   * console.log(await products.get('tea')); // { cents: 450 }
   */
  json<T = unknown>(...extra: readonly never[]): KvStore<T> {
    checkNoArguments(extra, "json().get('key')");
    return new KvStore({ ...this.scope, codec: createJsonCodec<T>() });
  }

  /**
   * Returns a view of the same keys with binary values.
   *
   * @example
   * await kv.bytes().put('pixel', Uint8Array.of(255, 128, 0));
   */
  bytes(...extra: readonly never[]): KvStore<Uint8Array> {
    checkNoArguments(extra, "bytes().get('key')");
    return new KvStore({ ...this.scope, codec: bytesCodec });
  }

  /**
   * Returns the value, or undefined if the key does not exist.
   *
   * @example
   * await kv.put('theme', 'dark');
   * console.log(await kv.get('theme')); // dark
   * console.log(await kv.get('no-such-key')); // undefined
   */
  async get(key: string, options: ReadOptions = {}): Promise<V | undefined> {
    const reply = this.read(key, options, "get('key', { level: 'stale' })");
    try {
      const { kv } = await reply;
      return kv ? decodeEntry(this.scope, key, kv).value : undefined;
    } catch (error) {
      throw this.nameKey(error, key);
    }
  }

  /**
   * Returns the value with its revision and expiry, or undefined if the key does not exist.
   *
   * @example
   * // The put applies only if nobody has changed the key since the read.
   * const entry = await kv.entry('title');
   * const { applied } = await kv.put('title', 'Draft', { ifRevision: entry?.revision ?? 0 });
   * console.log(applied); // true
   */
  async entry(key: string, options: ReadOptions = {}): Promise<Entry<V> | undefined> {
    const reply = this.read(key, options, "entry('key', { level: 'stale' })");
    try {
      const { kv } = await reply;
      return kv ? decodeEntry(this.scope, key, kv) : undefined;
    } catch (error) {
      throw this.nameKey(error, key);
    }
  }

  /**
   * Returns the values in the order of `keys`. Each key is read separately, so the result is not a snapshot.
   *
   * @example
   * await kv.put('width', '80');
   * console.log(await kv.getMany(['width', 'height'])); // [ '80', undefined ]
   */
  async getMany(keys: readonly string[], options: ReadOptions = {}): Promise<(V | undefined)[]> {
    const usage = "getMany(['a', 'b'], { level: 'stale' })";
    const { scope } = this;
    checkArgument('keys', keys, arrayRule, usage);
    checkOptions(options, readRules, usage);
    const consistency = toConsistencyFields(scope, options);
    const requested = [...keys];
    const results = await scope.client.batch(
      requested.map((key) => ({ get: { key: encodeKey(scope, key, usage), ...consistency } })),
      toOperationOptions(scope, options),
    );
    return requested.map((key, index) => {
      const { get, error } = results[index] ?? {};
      if (!error) return get?.kv ? decodeEntry(this.scope, key, get.kv).value : undefined;
      const { message, fields } = detailToError(error);
      throw this.nameKey(new KvError(message, { ...fields, isRead: true }), key);
    });
  }

  /**
   * Sets the value. Without `ttlMs` the key does not expire, even if it had an expiry before.
   *
   * @example
   * await kv.put('seat:12', 'Ann', { ttlMs: 600_000 });
   * const { applied } = await kv.put('seat:12', 'Bob', { ifAbsent: true });
   * console.log(applied); // false
   */
  async put(key: string, value: V, options: PutOptions = {}): Promise<PutResult> {
    const usage = "put('key', value, { ttlMs: 60_000, ifAbsent: true })";
    checkOptions(options, putRules, usage);
    const { ttlMs = 0, ifAbsent = false, ifRevision } = options;
    if (ifAbsent && ifRevision !== undefined)
      throw invalid('ifAbsent and ifRevision exclude each other: pass one of them');
    const { scope } = this;
    const request = {
      key: encodeKey(scope, key, usage),
      value: scope.codec.encode(value, scope.prefix + key),
      ttlMs,
      ifAbsent,
      ifRevision,
      lease: decodeLeaseId(options.lease),
    };
    return sendPut(scope, request, options);
  }

  /**
   * Deletes the key. Returns false if the key did not exist, or if `ifRevision` did not hold.
   *
   * @example
   * await kv.put('draft', 'text');
   * console.log(await kv.delete('draft')); // true
   * console.log(await kv.delete('draft')); // false
   */
  async delete(key: string, options: DeleteOptions = {}): Promise<boolean> {
    const usage = "delete('key', { ifRevision: 7 })";
    const { scope } = this;
    checkOptions(options, deleteRules, usage);
    const request = { key: encodeKey(scope, key, usage), ifRevision: options.ifRevision };
    try {
      const reply = await scope.client.delete(request, toOperationOptions(scope, options));
      return reply.applied && reply.existed;
    } catch (error) {
      return recoverWriteResult(this.nameKey(error, key)).succeeded;
    }
  }

  /**
   * Adds to a counter and returns the sum. A missing key counts as 0; `ttlMs` applies only when the key is created.
   *
   * @example
   * console.log(await kv.increment('downloads')); // 1
   * console.log(await kv.increment('downloads', 10)); // 11
   */
  async increment(key: string, delta = 1, options: IncrementOptions = {}): Promise<number> {
    const usage = "increment('key', 1, { ttlMs: 60_000 })";
    const { scope } = this;
    checkArgument('delta', delta, integerRule, usage);
    checkOptions(options, incrementRules, usage);
    const request = { key: encodeKey(scope, key, usage), delta, ttlMs: options.ttlMs ?? 0 };
    try {
      return (await scope.client.increment(request, toOperationOptions(scope, options))).value;
    } catch (error) {
      throw this.nameKey(error, key);
    }
  }

  /**
   * Replaces the value atomically with a compare-and-swap loop, and returns the new value. `compute` runs again after
   * each conflict, so it should have no side effects; it can throw to abort the update. Unless `ttlMs` or `lease` is given,
   * the key keeps its lease or its exact expiry. If that passes during the call,
   * the update fails with KV_EXPIRED instead of creating a permanent key. The updates of one connection
   * take turns on a key. To delete the key or leave it unchanged, use `transact`.
   *
   * @example
   * const basket = await kv.json<string[]>().update('basket', (old = []) => [...old, 'tea']);
   * console.log(basket); // [ 'tea' ]
   */
  update(
    key: string,
    compute: (current: V | undefined) => V | Promise<V>,
    options: UpdateOptions = {},
  ): Promise<V> {
    return updateKey(this.scope, key, compute, options);
  }

  /**
   * Runs `body` as a strictly serializable transaction on any keys, and returns its result. The writes are applied
   * together, and only if every key is then as `body` has read it. Otherwise `body` runs again, so it should have no
   * side effects. It can throw to abort. `tx` has the keys and values of this view, and `tx.in(view)` those of another.
   *
   * @example
   * const stock = kv.namespace('stock:').json<number>();
   * const sales = kv.namespace('sale:').json<{ item: string }>();
   * await stock.put('tea', 3);
   * const left = await stock.transact(async (tx) => {
   *   const count = (await tx.get('tea')) ?? 0;
   *   if (count === 0) throw new Error('sold out');
   *   tx.put('tea', count - 1);
   *   tx.in(sales).put('1', { item: 'tea' });
   *   return count - 1;
   * });
   * console.log(left); // 2
   */
  transact<T>(body: TransactionFunction<V, T>, options: TransactOptions = {}): Promise<T> {
    return transact(this.scope, body, options);
  }

  /**
   * Iterates over the entries of the namespace, fetching them page by page. Without `sorted`, keys are in order
   * only within a slot. Redis collections and the keys of locks are skipped. The timeout applies to each page.
   *
   * @example
   * await kv.put('planet/mars', 'red');
   * for await (const { key, value } of kv.list({ prefix: 'planet/', sorted: true })) {
   *   console.log(key, value); // planet/mars red
   * }
   */
  list(options: KeyListOptions & { readonly keysOnly: false }): AsyncGenerator<ListEntry<V>, void>;
  list(options: KeyListOptions): AsyncGenerator<KeyEntry, void>;
  list(options?: ListOptions): AsyncGenerator<ListEntry<V>, void>;
  async *list(options: Partial<KeyListOptions> = {}): AsyncGenerator<KeyEntry, void> {
    const usage = "list({ prefix: 'user:', limit: 100 })";
    const { scope } = this;
    checkOptions(options, listRules, usage);
    yield* listEntries(scope, options, usage, (kv) => {
      if (isHiddenLockKey(kv.key, scope.prefix, options.prefix ?? '')) return undefined;
      try {
        const key = decodeKey(kv.key).slice(scope.prefix.length);
        return { key, ...(options.keysOnly ? decodeMetadata(kv) : decodeEntry(scope, key, kv)) };
      } catch (error) {
        if (options.onUndecodable === undefined || !(error instanceof KvError)) throw error;
        options.onUndecodable(error, this.formatKey(kv));
        return undefined;
      }
    });
  }

  /**
   * Counts the keys of the namespace, or of a range in it, including Redis collections. Leases and the keys of locks
   * do not count.
   *
   * @example
   * await kv.put('inbox/1', 'hello');
   * console.log(await kv.count({ prefix: 'inbox/' })); // 1
   */
  count(options: CountOptions = {}): Promise<number> {
    return countKeys(this.scope, options);
  }

  /**
   * Deletes the keys that `count` counts, and returns their number. It is atomic within one `{tag}`, up to the limits
   * of a transaction. The timeout applies to each request. After an error with the outcome `unknown`, some or all of
   * the keys may be deleted.
   *
   * @example
   * await kv.put('report/2025', 'old');
   * await kv.put('report/2026', 'new');
   * console.log(await kv.deleteRange({ prefix: 'report/', end: 'report/2026' })); // 1
   */
  deleteRange(options: DeleteRangeOptions): Promise<number> {
    return deleteKeys(this.scope, options);
  }

  /**
   * Starts building a transaction in this namespace, which is sent once. `transact` also reads and retries.
   *
   * @example
   * // Revision 0 means that the key must not exist.
   * const booking = kv.txn().check('room:4', 0).put('room:4', 'Ann').increment('bookings');
   * const { succeeded } = await booking.commit();
   * console.log(succeeded); // true
   */
  txn(...extra: readonly never[]): KvTransaction<V> {
    checkNoArguments(extra, "txn().check('x', revision).put('y', value).commit()");
    return new KvTransaction(this.scope);
  }

  /**
   * Starts watching a key or prefix; see `Watch`. A value that this view cannot decode ends the watch with
   * KV_WRONG_TYPE, unless `yieldUndecodable` is set. The keys of locks are skipped.
   *
   * @example
   * await kv.put('{flags}/beta', 'on');
   * for await (const event of kv.watch({ prefix: '{flags}/', current: true })) {
   *   if (event.kind === 'put') console.log(event.key, event.value); // {flags}/beta on
   *   if (event.kind === 'synced') break; // Without this line, the loop goes on with each change.
   * }
   */
  watch(options: TolerantWatchOptions): Watch<StoreEvent<V> | UndecodableEvent>;
  watch(options?: WatchOptions): Watch<StoreEvent<V>>;
  watch(options: Partial<TolerantWatchOptions> = {}): Watch<StoreEvent<V> | UndecodableEvent> {
    const usage = "watch({ prefix: '{config}/', current: true })";
    const { scope } = this;
    checkOptions(options, watchRules, usage);
    const {
      key,
      prefix = key === undefined ? '' : undefined,
      resumeToken,
      current,
      strict,
      onDisconnect,
      onReconnect,
      yieldUndecodable = false,
    } = options;
    const encode = (text: string | undefined): Buffer | undefined =>
      text === undefined ? undefined : encodeKey(scope, text, usage);
    const request = { key: encode(key), prefix: encode(prefix), resumeToken, current, strict };
    return scope.client
      .watch({ ...request, onDisconnect, onReconnect }, toOperationOptions(scope, options))
      .filterKeys((bytes) => !isHiddenLockKey(bytes, scope.prefix, key ?? prefix ?? ''))
      .map((event) => this.decodeEvent(event, yieldUndecodable));
  }

  /**
   * Grants a lease under a key that does not exist yet, and renews it until it is revoked or the client closes. Keys
   * that are put with `{ lease: lease.id }` are deleted when it ends. Those with the lease's `{tag}` are faster.
   * The key defaults to a random one below `lease/`. Rejects with KV_EXISTS if the key exists.
   *
   * @example
   * const lease = await kv.lease('{web}/lease', { ttlMs: 30_000 });
   * await kv.put('{web}/address', '10.0.0.1:80', { lease: lease.id });
   * await lease.revoke();
   * console.log(await kv.get('{web}/address')); // undefined
   */
  lease(options?: LeaseOptions): Promise<Lease>;
  lease(key: string | undefined, options?: LeaseOptions): Promise<Lease>;
  async lease(
    key: string | LeaseOptions = createLeaseKey(),
    options: LeaseOptions = {},
  ): Promise<Lease> {
    if (typeof key === 'object') return this.lease(undefined, key);
    const usage = "lease('{web}.lease/1', { ttlMs: 10_000 })";
    const { scope } = this;
    checkOptions(options, leaseRules, usage);
    const request = {
      key: encodeKey(scope, key, usage),
      ttlMs: options.ttlMs ?? defaultLeaseTtlMs,
    };
    try {
      return await scope.client.lease(request, toOperationOptions(scope, options));
    } catch (error) {
      throw this.nameKey(error, key);
    }
  }

  /**
   * Waits for a lock, which contenders get in order of arrival. It is not reentrant. The call fails if the
   * cluster is unavailable at first, but a waiter outlasts later outages. The user needs to read and write
   * the prefix `lock/{NAME}` of the namespace.
   *
   * @example
   * const lock = await kv.lock('billing');
   * try {
   *   // This transaction commits only while the lock is still held.
   *   const { succeeded } = await lock.txn().put('{billing}/state', 'done').commit();
   *   console.log(succeeded); // true
   * } finally {
   *   await lock.release();
   * }
   */
  lock(name: string, options: LockOptions = {}): Promise<Lock<V>> {
    return acquireLock(this.scope, { name, value: new Uint8Array(), options });
  }

  /**
   * Works like `lock`, but returns undefined instead of waiting.
   *
   * @example
   * const lock = await kv.tryLock('cleanup');
   * console.log(await kv.tryLock('cleanup')); // undefined
   * await lock?.release();
   */
  tryLock(name: string, options: LeaseOptions = {}): Promise<Lock<V> | undefined> {
    return tryAcquireLock(this.scope, { name, value: new Uint8Array(), options });
  }

  /**
   * Waits to become the leader. An election is a lock whose holder publishes a value; `release` resigns.
   *
   * @example
   * const leadership = await kv.elect('indexer', 'host-1');
   * console.log((await kv.leader('indexer'))?.value); // host-1
   * await leadership.release();
   */
  async elect(name: string, value: V, options: LockOptions = {}): Promise<Lock<V>> {
    return acquireLock(this.scope, { name, value: this.scope.codec.encode(value, name), options });
  }

  /** Returns the leader of an election, or undefined if it has none. */
  leader(name: string, options: RequestOptions = {}): Promise<Leader<V> | undefined> {
    return readLeader(this.scope, name, options);
  }

  /** Yields the leader of an election, or undefined for none: first the current one, then each change. */
  observeLeader(
    name: string,
    options: ObserveOptions = {},
  ): AsyncGenerator<Leader<V> | undefined, void> {
    return observeLeader(this.scope, name, options);
  }

  private decodeEvent(
    event: KeyWatchEvent,
    yieldUndecodable: boolean,
  ): StoreEvent<V> | UndecodableEvent {
    if (event.kind === 'synced' || event.kind === 'reset') return event;
    const { kind, kv, resumeToken } = event;
    const { revision } = kv;
    try {
      const key = decodeKey(kv.key).slice(this.scope.prefix.length);
      const change = { key, revision, resumeToken };
      if (kind !== 'put') return { kind, ...change };
      if (kv.type) return { kind: 'collection', type: kv.type, ...change };
      return { kind, ...change, ...decodeEntry(this.scope, key, kv) };
    } catch (error) {
      if (!yieldUndecodable || !(error instanceof KvError)) throw error;
      return { kind: 'undecodable', key: this.formatKey(kv), revision, resumeToken, error };
    }
  }

  /** Returns a key without the namespace, even if it is not valid UTF-8. */
  private formatKey({ key }: KeyValueMessage): string {
    return asBuffer(key).toString().slice(this.scope.prefix.length);
  }

  private read(key: string, options: ReadOptions, usage: string): Promise<GetReply> {
    const { scope } = this;
    checkOptions(options, readRules, usage);
    const request = { key: encodeKey(scope, key, usage), ...toConsistencyFields(scope, options) };
    return scope.client.get(request, toOperationOptions(scope, options));
  }

  private nameKey(error: unknown, key: string): unknown {
    return nameKeys(error, [this.scope.prefix + key]);
  }
}
