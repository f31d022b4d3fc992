/**
 * What a shard's log carries and what applying it returns. The bytes of an encoded command are the
 * payload of the Raft entry, on the wire and on every disk; `command-codec.ts` has the layout.
 */

import type { Slot } from '../../slots/slot.js';

/** Condition of a put or delete. */
export type Condition =
  | { readonly kind: 'none' }
  | { readonly kind: 'absent' }
  | { readonly kind: 'revision'; readonly revision: number };

export type WriteOperation =
  | {
      readonly kind: 'put';
      readonly key: Uint8Array;
      readonly value: Uint8Array;
      /** Milliseconds after the log time at apply; 0: never expires. */
      readonly ttlMs: number;
      readonly condition: Condition;
      readonly returnPrevious: boolean;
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

export type Operation = WriteOperation | { readonly kind: 'get'; readonly key: Uint8Array };

export type Compare =
  | { readonly kind: 'exists'; readonly key: Uint8Array; readonly exists: boolean }
  | { readonly kind: 'revision'; readonly key: Uint8Array; readonly revision: number }
  | { readonly kind: 'value'; readonly key: Uint8Array; readonly value: Uint8Array };

/** Compare, then do one of two lists; all keys in one slot. */
export interface Transaction {
  readonly kind: 'transaction';
  readonly compare: readonly Compare[];
  readonly then: readonly Operation[];
  readonly else: readonly Operation[];
}

/** Exactly-once bookkeeping (rule D21). */
export interface Session {
  /** 16 bytes. */
  readonly clientId: Uint8Array;
  readonly sequence: number;
  readonly firstUnacknowledged: number;
  /** Server log time, ms since 1970; 0: the leader fills in its maximum. */
  readonly notAfterMs: number;
}

/** One write of one client: what one dedup record stands for. */
export interface Write {
  readonly operation: WriteOperation | Transaction;
  readonly session: Session | undefined;
}

export interface KeyValue {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly revision: number;
  /** Log time in ms since 1970; 0: never. */
  readonly expiresAtMs: number;
  /** Type of a collection, whose `value` is empty here. Empty or undefined: a string. */
  readonly type?: string;
}

export type OperationResult =
  | { readonly kind: 'get'; readonly kv: KeyValue | undefined }
  /** `previous`: with returnPrevious, or when the condition failed. */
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

/** Stands for a result whose value the caller has no room for, or no caller waits for. Never stored. */
export interface OmittedResult {
  readonly kind: 'leftOut';
  readonly of: ValueOrigin;
}

/** What brought a value: a read, a write that was carried out, or one whose condition did not hold. */
export type ValueOrigin = 'read' | 'applied' | 'notApplied';

/** Why apply refused a write; deterministic, and surely without effect unless it says otherwise. */
export type RejectionReason =
  | 'wrongShard' // the slot is not owned here
  | 'moving' // it is about to change its owner: try again in a moment
  | 'notInteger' // increment of a value that is no decimal integer
  | 'outOfRange' // a sum beyond +-(2^53 - 1)
  | 'wrongType' // increment of a collection
  | 'sessionExpired' // later than not_after: the first attempt's outcome is no longer known
  | 'sessionForgotten' // below the client's first_unacknowledged: its record was dropped
  | 'resultForgotten' // a repetition whose result is not remembered in full: see `remembered`
  | 'sessionMismatch' // the same sequence with another command
  | 'tooManySlots'; // a transaction over more than one slot

export type WriteResult =
  | OperationResult
  | {
      readonly kind: 'transaction';
      readonly succeeded: boolean;
      readonly results: readonly OperationResult[];
      readonly revision: number;
    }
  | {
      readonly kind: 'refused';
      readonly refusal: RejectionReason;
      /** Pin that a key of the write belongs to; with wrongShard, moving and tooManySlots. */
      readonly pin?: Slot;
      /** Comes with resultForgotten. */
      readonly remembered?: ResultSummary;
    };

/** What a session record still says of a write whose values it could not keep. */
export interface ResultSummary {
  /** The conditions held: `applied` of a put or delete, `succeeded` of a transaction. */
  readonly succeeded: boolean;
  /** False if the write changed nothing. The `else` branch of a transaction may have. */
  readonly hasWritten: boolean;
  readonly revision: number;
}

/** What became of a run: `changed`: a key that its work has read is another one by now. */
export type CommitResult = 'applied' | 'changed' | 'wrongShard' | 'moving';

/** What one applied command returns: one result per write, and the log time it was applied at. */
export interface CommandResult {
  readonly logTimeMs: number;
  readonly results: readonly WriteResult[];
  /** What became of each run. */
  readonly commitResults?: readonly CommitResult[];
  /** Slots of a handover whose copy differs from the source. They stay, and the migration fails. */
  readonly mismatchedSlots?: readonly Slot[];
}
