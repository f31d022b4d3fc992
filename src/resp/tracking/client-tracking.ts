/** The client-side caching state of one connection, and the delivery of its invalidations. */
import type { UserPermissions } from '../../auth/access.js';
import { noBytes } from '../../runtime/bytes.js';
import { trackingCounts } from '../../observe/keyspace-counts.js';
import {
  array,
  bulk,
  encodeReply,
  estimateReplyBytes,
  integer,
  nil,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import type { OwnChange } from './own-writes.js';
import type { Tracker, TrackingClient } from './tracker.js';

/**
 * Which keys are tracked: all that are read, those read after CLIENT CACHING YES, all but those read
 * after CLIENT CACHING NO, or all with certain prefixes.
 */
export type TrackingMode = 'default' | 'optin' | 'optout' | 'bcast';

/** What tracking needs of a connection. */
export interface TrackedConnection {
  readonly id: number;
  readonly version: RespVersion;
  readonly database: number;
  readonly isClosing: boolean;
  readonly login: {
    readonly isAuthenticated: boolean;
    getPermissions(): UserPermissions | undefined;
    mayRead(storedKey: Uint8Array): boolean;
  };
  readonly socket: { readonly destroyed: boolean; destroy(): void };
  readonly subscriptions: { readonly isActive: boolean };
  readonly transaction: { readonly queueSize: object | undefined };
  /**
   * Sends bytes after the replies of all commands that have started, except a blocking one, and then
   * calls `onWritten`. `size` is the memory that is held until then.
   */
  pushInvalidation(bytes: Buffer, onWritten?: () => void, size?: number): void;
}

/** The names of outdated keys, with one character per byte, or the whole cache. */
export type Invalidation = readonly string[] | 'all';

/** A connection of any node that receives the invalidations of another. */
export interface RedirectTarget {
  readonly id: number;
  /** Calls `onLost`, at once or later, if the invalidation may not have reached the connection. */
  send(names: Invalidation, onLost: () => void): void;
}

export interface TrackingSettings {
  readonly mode: TrackingMode;
  readonly isNoLoop: boolean;
  /** The connection that receives the invalidations instead. */
  readonly redirect: RedirectTarget | undefined;
  /** These are added to the earlier prefixes. */
  readonly prefixes: readonly string[];
}

const redirectChannel = '__redis__:invalidate';

export class ClientTracking implements TrackingClient {
  /** Undefined while tracking is off. */
  settings: TrackingSettings | undefined;
  readonly prefixes = new Set<string>();
  /** True after CLIENT CACHING, which applies to the next command or transaction. */
  hasCachingException = false;
  isRedirectBroken = false;
  private keepsException = false;
  /** The permissions under which the cache was filled. */
  private permissions: UserPermissions | undefined;
  private readonly connection: TrackedConnection;
  private readonly tracker: Tracker;

  constructor(connection: TrackedConnection, tracker: Tracker) {
    this.connection = connection;
    this.tracker = tracker;
  }

  get database(): number {
    return this.connection.database;
  }

  get isNoLoop(): boolean {
    return this.settings?.isNoLoop === true;
  }

  /** The id of the redirect's target, 0 without a redirect, or -1 while tracking is off. */
  get redirectId(): number {
    return this.settings === undefined ? -1 : (this.settings.redirect?.id ?? 0);
  }

  /** Turns tracking on, or changes its settings. Rejects with KvError. */
  async enable(settings: TrackingSettings): Promise<void> {
    if (this.settings === undefined) this.permissions = this.connection.login.getPermissions();
    await this.tracker.add(this, () => {
      if (this.connection.socket.destroyed) return false;
      this.settings = settings;
      this.hasCachingException = this.isRedirectBroken = false;
      for (const prefix of settings.prefixes) this.prefixes.add(prefix);
      return true;
    });
  }

  disable(): void {
    if (this.settings === undefined) return;
    this.tracker.remove(this);
    this.settings = undefined;
    this.prefixes.clear();
    this.hasCachingException = this.isRedirectBroken = false;
  }

  /** Called for every command that arrives, also for one that is rejected or queued. */
  onCommandArrived(name: string): void {
    if (this.settings === undefined) return;
    this.hasCachingException &&= this.keepsException;
    const isInMulti = this.connection.transaction.queueSize !== undefined;
    this.keepsException = isInMulti
      ? name !== 'exec' && name !== 'discard'
      : ['client', 'multi', 'asking'].includes(name);
  }

  /** Tracks the keys of the command that is starting, if the mode asks for that. */
  trackKeys(keys: readonly Buffer[]): void {
    const mode = this.settings?.mode;
    if (mode === 'bcast' || (mode === 'optin') !== this.hasCachingException) return;
    this.tracker.trackKeys(this, keys);
  }

  flush(): void {
    this.tracker.flush(this);
  }

  /** Returns the function that takes a write's effect on each key, or undefined if tracking is off. */
  beginWrite(
    storedKeys: readonly Uint8Array[],
    isBlocking = false,
  ): ((changes: readonly OwnChange[]) => void) | undefined {
    return this.settings && this.tracker.beginWrite(this, storedKeys, isBlocking);
  }

  /** Flushes the cache if the permissions have changed, because they decide what the client is told. */
  recheckPermissions(): void {
    if (this.settings === undefined) return;
    const { login } = this.connection;
    if (!login.isAuthenticated) this.disconnect();
    else if (login.getPermissions() !== this.permissions) {
      this.permissions = login.getPermissions();
      this.flush();
    }
  }

  mayRead(storedKey: Uint8Array): boolean {
    return this.connection.login.mayRead(storedKey);
  }

  disconnect(): void {
    trackingCounts.disconnected++;
    this.connection.socket.destroy();
    this.disable();
  }

  invalidate(names: Invalidation): void {
    const { connection, settings } = this;
    if (settings === undefined) return;
    const { redirect } = settings;
    if (redirect !== undefined) {
      const send = (): void => {
        redirect.send(names, () => this.reportBrokenRedirect(redirect));
      };
      // A redirected invalidation also waits for this connection's replies, which it may concern.
      connection.pushInvalidation(noBytes, send, estimateReplyBytes(toKeysReply(names)));
    }
    // As in Redis, a RESP2 client without a redirect has asked for messages that it cannot receive.
    else if (connection.version === 3) push(connection, [bulk('invalidate'), toKeysReply(names)]);
  }

  /** Called when an invalidation is lost. A RESP2 client can be told only by closing its connection. */
  private reportBrokenRedirect(target: RedirectTarget): void {
    // Another node reports a loss later, when the client may have closed or turned tracking off.
    if (this.settings === undefined) return;
    if (this.connection.version === 2) this.disconnect();
    else {
      this.isRedirectBroken ||= this.redirectId === target.id;
      push(this.connection, [bulk('tracking-redir-broken'), integer(target.id)]);
    }
  }
}

/** Returns the target that stands for a connection of this node. */
export function createLocalTarget(target: TrackedConnection): RedirectTarget {
  return {
    id: target.id,
    send: (names, onLost) => {
      if (!pushRedirected(target, names)) onLost();
    },
  };
}

/** Sends another client's invalidation to a connection. Returns false if that cannot receive it. */
export function pushRedirected(target: TrackedConnection, names: Invalidation): boolean {
  if (target.socket.destroyed || target.isClosing) return false;
  if (target.version === 3) push(target, [bulk('invalidate'), toKeysReply(names)]);
  else if (!target.subscriptions.isActive) return false;
  else push(target, [bulk('message'), bulk(redirectChannel), toKeysReply(names)]);
  return true;
}

function toKeysReply(names: Invalidation): Reply {
  return names === 'all' ? nil : array(names.map((name) => bulk(Buffer.from(name, 'latin1'))));
}

function push(connection: TrackedConnection, items: readonly Reply[]): void {
  connection.pushInvalidation(encodeReply({ kind: 'push', items }, connection.version));
}
