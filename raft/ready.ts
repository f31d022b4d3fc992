/**
 * The output of the Raft core, modelled on `Ready` in etcd/raft. The driver calls `RawNode.ready()`, handles
 * the fields in their order, and reports completions through methods of `RawNode`.
 *
 * Only one persist batch (hardState, entries, logReset) is in flight at a time. Until the driver calls
 * `persisted()`, `ready()` leaves these fields and `messagesAfterPersist` empty. All other output continues,
 * so heartbeats and appends never wait for the local disk (thesis §10.2.1).
 *
 * A crash between any two steps is safe. The remaining steps are lost like dropped messages, and every vote
 * or acknowledgement is sent only after the write that it depends on.
 */
import type { Entry, HardState, LogIndex, ReplicaId, SnapshotMeta, Term } from './types.js';
import type { Message } from './message.js';

/**
 * Identifies a log entry by term and index. The driver passes it when it reports a finished write,
 * so that stale reports can be detected.
 */
export interface EntryId {
  readonly term: Term;
  readonly index: LogIndex;
}

/**
 * A request to read entries that are no longer in memory from the Raft log, either for a slow follower
 * (`purpose: 'send'`) or to apply them after a restart (`purpose: 'apply'`). The driver responds with
 * `entriesFetched`. It may return fewer entries than requested, and returns none if they were compacted.
 */
export interface Fetch {
  readonly purpose: 'send' | 'apply';
  /** The follower for `send`; `noReplica` for `apply`. */
  readonly to: ReplicaId;
  /** The first index to read. */
  readonly from: LogIndex;
  /** The last index to read, inclusive. */
  readonly last: LogIndex;
  /** The size limit of the returned entries. The first entry may exceed it. */
  readonly bytesMax: number;
}

/**
 * The result of a ReadIndex request: the read may be served once the state machine has applied `index`. An
 * undefined `index` means that the read was rejected because the leader changed or is unknown.
 */
export interface ReadState {
  /** The id that the caller passed to `readIndex`. */
  readonly context: string;
  readonly index: LogIndex | undefined;
}

/** One batch of work for the driver. The driver owns the arrays, but must not modify their elements. */
export interface Ready {
  /** Messages to send immediately, in any order. They may be lost, and none is addressed to this replica. */
  readonly messages: readonly Message[];
  /**
   * The hard state to write, synced together with `entries` and `logReset`. It must be atomic with
   * `logReset`, because its commit index may lie within the snapshot.
   */
  readonly hardState: HardState | undefined;
  /** Entries to append to the Raft log. They replace any stored entries from their first index on. */
  readonly entries: readonly Entry[];
  /** Set after a snapshot was restored: the Raft log must be emptied and restart after `logReset.index`. */
  readonly logReset: SnapshotMeta | undefined;
  /**
   * Messages to send only after the persist batch is durable. A message addressed to this replica (its own
   * vote) must be passed back to `step()`.
   */
  readonly messagesAfterPersist: readonly Message[];
  /** Committed and locally durable entries. The driver applies them in order, then calls `applied(index)`. */
  readonly committed: readonly Entry[];
  /** Reads to serve once their index is applied. Rejected reads are completed immediately. */
  readonly readStates: readonly ReadState[];
  /** Requests to read entries from disk. The driver calls `entriesFetched` exactly once for each. */
  readonly fetches: readonly Fetch[];
  /** Followers that need a snapshot. The snapshot must reach at least the log's first index - 1. */
  readonly snapshotsWanted: readonly ReplicaId[];
  /** A snapshot to restore into the state machine. The driver calls `restored()` afterwards. */
  readonly restore: (SnapshotMeta & { readonly from: ReplicaId }) | undefined;
}
