/** The interface between a watch and its consumer: a gRPC stream, or code inside the node. */
import type { KeyEvent } from '../../proto/messages.js';
import type { UserPermissions } from '../auth/access.js';
import type { KvError } from '../runtime/errors.js';

export type { WatchedKeys } from '../shard/history/prefix-tree.js';

/** A reply as kv.proto describes it. Its events are shared between watchers, and never modified. */
export interface WatchReply {
  readonly events: readonly KeyEvent[];
  readonly resumeToken?: Uint8Array;
  readonly listingToken?: Uint8Array;
  readonly catchingUp?: boolean;
  readonly retained?: boolean;
}

/** The destination of a watch's replies. `send` and `end` must not throw. */
export interface WatchSink {
  /**
   * A consumer such as a cache sets this if an immediate reset serves it better than old events.
   * Its watch never reads the history on disk, and does not wait for an unreachable replica.
   */
  readonly prefersReset?: boolean;
  /** Takes a reply. After it has returned false, the watch pauses until `Watch.resume`. */
  send(reply: WatchReply): boolean;
  /** Called once when the watch fails. It is not called after `Watch.cancel`. */
  end(error: KvError): void;
  /**
   * Returns the caller's current permissions, or undefined if the caller is unrestricted. Throws
   * KvError if its credentials are no longer valid.
   */
  access?(): UserPermissions | undefined;
}

export interface Watch {
  /** Reports that the sink can take replies again. */
  resume(): void;
  cancel(): void;
}
