/**
 * Types of the commands in a shard's Raft log and of their results. `command-codec.ts` defines the
 * binary encoding.
 */

import type { LeaseCheckpoint } from '../migration/lease-checkpoint.js';
import type { LeaseId } from '../values/key-source.js';
import type { Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';

/** The precondition of a conditional put or delete. */
export type Condition =
  | { readonly kind: 'none' }
  | { readonly kind: 'absent' }
  | { readonly kind: 'revision'; readonly revision: number };

export type { LeaseId };

/** A write that a batch or a transaction may contain. */
export type KeyOperation =
  | {
      readonly kind: 'put';
      readonly key: Uint8Array;
      readonly value: Uint8Array;
      /** Time to live, counted from the log time at apply. 0 means no expiry. */
      readonly ttlMs: number;
      /** True if the leader must convert `ttlMs` from wall-clock time. This field is not logged. */
      readonly isWallClockTtl?: boolean;
      /** True if `ttlMs` applies only to a key without an expiry or a lease. Requires cluster level 9. */
      readonly keepsExpiry?: boolean;
      readonly condition: Condition;
      readonly returnPrevious: boolean;
      /** The lease to attach the key to. */
      readonly lease?: LeaseId;
    }
  | {
      readonly kind: 'delete';
      readonly key: Uint8Array;
      readonly condition: Condition;
      readonly returnPrevious: boolean;
    }
  | {
      readonly kind: 'increment';
      readonly key: Uint8Array;
      readonly delta: number;
      readonly ttlMs: number;
    };

export type LeaseOperation =
  | { readonly kind: 'grant'; readonly key: Uint8Array; readonly ttlMs: number }
  | ({ readonly kind: 'renew' } & LeaseId)
  /** An expiry sets `ifRenewal` to the revision of the renewal that it has timed. Otherwise it is 0. */
  | ({ readonly kind: 'revoke'; readonly ifRenewal: number } & LeaseId);

export type WriteOperation = KeyOperation | LeaseOperation;

export type Operation = KeyOperation | { readonly kind: 'get'; readonly key: Uint8Array };

export type Compare =
  | { readonly kind: 'exists'; readonly key: Uint8Array; readonly exists: boolean }
  | { readonly kind: 'revision'; readonly key: Uint8Array; readonly revision: number }
  | { readonly kind: 'value'; readonly key: Uint8Array; readonly value: Uint8Array };

/** Runs `then` if all compares hold, otherwise `else`. */
export interface Transaction {
  readonly kind: 'transaction';
  readonly compare: readonly Compare[];
  readonly then: readonly Operation[];
  readonly else: readonly Operation[];
  /**
   * True for a one-phase commit, which may use any slots of the shard. It is rejected as
   * `tooManySlots` unless the shard serves them all, unlocked. It has no session.
   */
  readonly isOnePhase?: boolean;
  /** Set for a one-phase commit that stands in for a forwarded job. */
  readonly receipt?: OnePhaseReceipt | undefined;
}

/** The receipt that a one-phase commit stores with its writes; see `sessions/receipts.ts`. */
export interface OnePhaseReceipt {
  /** The index of the operation in `then` whose key's slot stores the receipt. */
  readonly keyIndex: number;
  readonly sessionId: Uint8Array;
  readonly sequence: number;
  /** The start of the stored result. `apply` appends the new values of the counters. */
  readonly resultPrefix: Uint8Array;
  /** See receipt-buffer.ts. Requires cluster level 9. */
  readonly mayBeBuffered?: boolean | undefined;
}

/** Identifies a write so that retries are deduplicated (exactly-once semantics). */
export interface Session {
  /** The client's 16-byte id. */
  readonly clientId: Uint8Array;
  readonly sequence: number;
  /** The lowest sequence number whose reply the client has not received yet. */
  readonly firstUnacknowledged: number;
  /**
   * The write's deadline in log time (Unix ms). If 0, the leader sets the latest allowed deadline.
   */
  readonly notAfterMs: number;
}

/** One write of one client, which is the unit of deduplication. */
export interface Write {
  readonly operation: WriteOperation | Transaction;
  readonly session: Session | undefined;
  /** Set by the leader for a busy client; see session-buffer.ts. */
  readonly opensSessionBuffer?: boolean;
  /** Replaces the TTL of a put with a session; see wall-clock-ttl.ts. */
  readonly convertedTtlMs?: number;
  /** Set by the leader for a transaction; see `hasRoomForResult`. */
  readonly keepsLargeResult?: boolean;
  /**
   * Set by the leader, to make each put store the id of its lease with the value.
   * It is not a part of the operation, whose bytes must be the same for a retry.
   */
  readonly namesLeases?: boolean;
  /**
   * Set by the leader from cluster level 9, to make each increment keep the lease of its key, and refuse
   * the value `-0`. Like `namesLeases`, it is not a part of the operation.
   */
  readonly keepsLeases?: boolean;
}

export interface KeyValue {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly revision: number;
  /** The expiry in log time (Unix ms), or 0 if the key never expires. */
  readonly expiresAtMs: number;
  /** The collection type or 'lease', in which case `value` is empty. Empty or undefined for a string. */
  readonly type?: string;
  /** The lease to which the key is attached. Reads report it, but the results of writes do not. */
  readonly lease?: LeaseId | null | undefined;
  /** Holds the metadata of an expanded string whose chunks have not yet been read into `value`. No reply contains it. */
  readonly unjoined?: Uint8Array;
}

export type OperationResult =
  | { readonly kind: 'get'; readonly kv: KeyValue | undefined }
  /** `previous` is set if `returnPrevious` was requested or the condition failed. */
  | {
      readonly kind: 'put';
      readonly applied: boolean;
      readonly revision: number;
      readonly previous: KeyValue | undefined;
    }
  | {
      readonly kind: 'delete';
      readonly applied: boolean;
      readonly existed: boolean;
      readonly revision: number;
      readonly previous: KeyValue | undefined;
    }
  | { readonly kind: 'increment'; readonly value: number; readonly revision: number }
  | OmittedResult;

/**
 * Replaces a result whose value exceeds the reply budget or has no waiting client. Never stored.
 */
export interface OmittedResult {
  readonly kind: 'leftOut';
  /** The kind of operation whose value was omitted. */
  readonly of: ValueOrigin;
}

/** The source of an omitted value: a read, an applied write, or a write whose condition failed. */
export type ValueOrigin = 'read' | 'applied' | 'notApplied';

/**
 * The reason why `apply` rejected a write. Rejections are deterministic and change no value, though
 * an earlier attempt of a retried write may have been applied.
 */
export type RejectionReason =
  | 'wrongShard' // this shard does not own the slot
  | 'moving' // the slot is changing owner; retry shortly
  | 'closed' // a planned promotion has closed the cluster
  | 'notInteger' // the value to increment is not a decimal integer
  | 'outOfRange' // the sum exceeds +-(2^53 - 1)
  | 'wrongType' // the value to increment is a collection
  | 'holdsLease' // the key to write holds a lease
  | 'leaseGone' // the lease has expired or was revoked
  | 'leaseFull' // the lease has no room for another key
  | 'sessionExpired' // not_after has passed, so an earlier attempt's outcome is unknown
  | 'sessionForgotten' // the sequence is below first_unacknowledged; its result was dropped
  | 'resultForgotten' // a retry whose result was too large to store; see `remembered`
  | 'sessionMismatch' // the sequence number was already used for a different write
  | 'tooManySlots'; // the write cannot have all its slots here, so it must run in a round

export type LeaseResult =
  /** `applied` is false, and `revision` is 0, if the key exists. */
  | { readonly kind: 'grant'; readonly applied: boolean; readonly revision: number }
  | { readonly kind: 'renew'; readonly ttlMs: number }
  | { readonly kind: 'revoke' };

export type WriteResult =
  | OperationResult
  | LeaseResult
  | {
      readonly kind: 'transaction';
      readonly succeeded: boolean;
      readonly results: readonly OperationResult[];
      readonly revision: number;
    }
  | {
      readonly kind: 'refused';
      readonly refusal: RejectionReason;
      /**
       * The pin (a separate slot for hot keys) that holds a key of the write. May be set with
       * wrongShard, moving and tooManySlots.
       */
      readonly pin?: Slot;
      /** The part of the original result that is still known. Set with resultForgotten. */
      readonly remembered?: ResultSummary;
    };

/** The outcome of a write whose result values were too large for the session record. */
export interface ResultSummary {
  /** Whether the conditions held: `applied` of a put or delete, `succeeded` of a transaction. */
  readonly succeeded: boolean;
  /** False if the write changed nothing. A failed transaction may write in its `else` branch. */
  readonly hasWritten: boolean;
  readonly revision: number;
}

/** The outcome of an optimistic commit. `changed` is a conflict: a key in its read set changed. */
export type CommitResult = 'applied' | 'changed' | 'wrongShard' | 'moving';

/** The result of applying a command: one result per write, and the log time at apply. */
export interface CommandResult {
  readonly logTimeMs: number;
  readonly results: readonly WriteResult[];
  /** The outcome of each optimistic commit in the command. */
  readonly commitResults?: readonly CommitResult[];
  /** The vote on each prepare in the command, or on its commit. */
  readonly votes?: readonly ('valid' | 'changed')[];
  /** The hash slots in which a flush has left no key. */
  readonly emptiedSlots?: readonly SlotSpan[];
  /** The slots whose change numbers an `advance` command has raised. */
  readonly advancedSlots?: readonly SlotSpan[];
}

/** Whether the cluster was closed at a map version; see apply-closure.ts. */
export type ShardClosure =
  | { readonly mapVersion: number; readonly isClosed: false }
  /** `standby` is the identity of the cluster for whose promotion this one is closed. */
  | { readonly mapVersion: number; readonly isClosed: true; readonly standby: string };

/** Stores or removes the checkpoint of a lease. */
export type CheckpointChange =
  | ({ readonly kind: 'save' } & LeaseCheckpoint)
  | { readonly kind: 'clear'; readonly key: Uint8Array };
