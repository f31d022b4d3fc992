/** `QuorateClient`, the low-level client: administration, the calls of kv.proto, and the locks that are built on them. */
import type { Leader, ObserveOptions } from './coordination/election.js';
import type { Lock, LockOptions } from './coordination/lock.js';
import { KvClient } from './kv-client.js';
import { textCodec } from './store/codecs.js';
import { KvStore } from './store/kv-store.js';
import type { LeaseOptions, RequestOptions } from './store/options.js';

/**
 * The low-level client; `connect()` offers a simpler API on top. Methods reject with KvError.
 * Writes carry a session, so a retry is never applied twice.
 *
 * @example
 * const client = new QuorateClient({ endpoints: ['127.0.0.1:7400'] });
 * const key = Uint8Array.of(1, 2, 3);
 * await client.put({ key, value: Buffer.from('hello') });
 * console.log((await client.get({ key })).found); // true
 * client.close();
 */
export class QuorateClient extends KvClient {
  /** Locks and elections have text names and values in both APIs. */
  private readonly textStore = new KvStore({
    client: this,
    prefix: '',
    codec: textCodec,
    sessionToken: undefined,
  });

  /** Waits for a lock; see `KvStore.lock`. */
  lock(name: string, options: LockOptions = {}): Promise<Lock> {
    return this.textStore.lock(name, options);
  }

  /** Works like `lock`, but returns undefined instead of waiting. */
  tryLock(name: string, options: LeaseOptions = {}): Promise<Lock | undefined> {
    return this.textStore.tryLock(name, options);
  }

  /** Waits to become the leader of an election; see `KvStore.elect`. */
  elect(name: string, value: string, options: LockOptions = {}): Promise<Lock> {
    return this.textStore.elect(name, value, options);
  }

  /** Returns the leader of an election, or undefined if it has none. */
  leader(name: string, options: RequestOptions = {}): Promise<Leader<string> | undefined> {
    return this.textStore.leader(name, options);
  }

  /** Yields the leader of an election, or undefined for none: first the current one, then each change. */
  observeLeader(
    name: string,
    options: ObserveOptions = {},
  ): AsyncGenerator<Leader<string> | undefined, void> {
    return this.textStore.observeLeader(name, options);
  }
}
