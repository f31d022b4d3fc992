/**
 * The one error that leaves the node: a stable code, what a failed write may have done, and what
 * the client can do about it.
 */

/** `notApplied`: surely no effect. `unknown`: it may have happened, or may still happen. */
export type Outcome = 'notApplied' | 'unknown';

/**
 * Stable codes; clients compare these, never messages. `docs/guarantees.md` has the table with
 * gRPC statuses and remedies, `src/wire/status.ts` the mapping.
 */
export type ErrorCode =
  | 'KV_INVALID' // malformed request: names the field and the remedy
  | 'KV_TOO_LARGE' // over a documented limit: names limit and size
  | 'KV_NOT_LEADER' // ask the leader: the detail carries its address, if known
  | 'KV_WRONG_SHARD' // the slot is not owned here
  | 'KV_MOVING' // the slot is about to change its owner: try again in a moment
  | 'KV_OVERLOADED' // a queue is full: nothing applied, retry after
  | 'KV_DISK_FULL' // writes refused until space is free; reads and deletes go on
  | 'KV_DEADLINE' // the deadline passed
  | 'KV_UNAVAILABLE' // no leader or no quorum now: nothing applied
  | 'KV_UNKNOWN_OUTCOME' // leadership was lost while the write was under way
  | 'KV_NOT_INTEGER'
  | 'KV_OUT_OF_RANGE'
  | 'KV_WRONG_TYPE' // the key holds a collection, and the call works on strings
  | 'KV_SESSION_EXPIRED'
  | 'KV_SESSION_FORGOTTEN'
  | 'KV_SESSION_MISMATCH'
  | 'KV_TOKEN_MISMATCH' // the session token does not fit this cluster's state
  | 'KV_WRONG_CLUSTER' // the node belongs to another cluster than the caller
  | 'KV_UNAUTHENTICATED' // the caller is not known: names what it should send
  | 'KV_FORBIDDEN' // the user has no right to this: names the right
  | 'KV_SLOW_CLIENT' // the client did not read the replies of a stream
  | 'KV_CANCELLED'
  | 'KV_UNIMPLEMENTED'
  | 'KV_INTERNAL';

/** What one endpoint said, or what became of the connection to it. */
export interface FailedAttempt {
  /** host:port */
  readonly endpoint: string;
  readonly code: ErrorCode;
  readonly message: string;
}

export interface KvErrorFields {
  readonly code: ErrorCode;
  readonly outcome: Outcome;
  readonly leaderNode?: number;
  readonly leaderAddress?: string;
  readonly mapVersion?: number;
  /** Who has the slot as far as the one who answered knows, and the epoch of that ownership. */
  readonly shardId?: number;
  readonly slotEpoch?: number;
  /** The slot that this speaks of, if it is a pin; otherwise the hash slot of the key. */
  readonly pinSlot?: number;
  readonly retryAfterMs?: number;
  readonly limit?: number;
  readonly size?: number;
  /** KV_SESSION_FORGOTTEN for a result that was too large to store: whether the conditions of the write held. */
  readonly succeeded?: boolean;
  /** Comes with `succeeded`, and is the revision that the reply had. */
  readonly revision?: number;
  /** No node said this: the client could not connect, or the connection broke, or stayed silent. */
  readonly unreachable?: boolean;
  /** The client and the node do not agree on TLS: someone must change an option or a certificate. */
  readonly tlsFailed?: boolean;
  /** Last attempts of the client, oldest first, at most 8. */
  readonly attempts?: readonly FailedAttempt[];
  /** True for a read of the client: it has no outcome to report. */
  readonly isRead?: boolean;
  /** Number of all attempts of the client. */
  readonly attemptCount?: number;
  readonly cause?: unknown;
}

/** Message: what went wrong with which thing, the limit, and the remedy, for a person. */
export class KvError extends Error {
  override readonly name = 'KvError';
  readonly code: ErrorCode;
  readonly outcome: Outcome;
  readonly fields: KvErrorFields;

  constructor(message: string, fields: KvErrorFields) {
    super(message, { cause: fields.cause });
    this.code = fields.code;
    this.outcome = fields.outcome;
    this.fields = fields;
  }

  /** Code, outcome, message, and a line for every endpoint that was tried. */
  override toString(): string {
    const outcome =
      this.outcome === 'unknown'
        ? ' (it may have been applied: read before you write again)'
        : this.fields.isRead === true
          ? ''
          : ' (nothing was applied)';
    const { attempts = [], attemptCount = attempts.length } = this.fields;
    const heading =
      attempts.length === 0
        ? []
        : [`${attemptCount} failed attempts${attemptCount > attempts.length ? ', the last' : ''}:`];
    const lines = attempts.map(({ endpoint, code, message }) => `${endpoint} ${code}: ${message}`);
    return [`KvError ${this.code}${outcome}: ${this.message}`, ...heading, ...lines].join('\n  ');
  }
}

/** Returns the message of a caught value, which may be of any type. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Refuses a request that can never succeed as it is. */
export function invalid(message: string): KvError {
  return new KvError(message, { code: 'KV_INVALID', outcome: 'notApplied' });
}
