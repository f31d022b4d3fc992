/**
 * The interface between the gRPC endpoints and unary handlers: a handler takes bytes, and returns
 * bytes or a KvError. It uses callbacks, not promises, because every put and get takes this path.
 */
import type { UserPermissions, AccessControl } from '../../auth/access.js';
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { ReplyBudget } from '../../shard/shard.js';
import type { AdmissionQueue } from '../admission/admission-queue.js';
import type { CallMemory, CallReservation } from '../memory/call-memory.js';
import type { Deadlines } from './deadlines.js';
import type { ReplyMemory } from '../memory/reply-memory.js';
import type { ApiLimits } from '../../config/limits.js';

/** The limits and services that all RPCs share. */
export interface RpcEnvironment {
  readonly limits: ApiLimits;
  readonly clock: Clock;
  readonly deadlines: Deadlines;
  /** Bounds the memory of all calls. It is absent for calls that another node has admitted. */
  readonly memory?: CallMemory | undefined;
  /** Counts the large replies that wait to be sent to other nodes. */
  readonly replyMemory?: ReplyMemory | undefined;
  /** Orders the new requests of clients. It is absent whenever `memory` is. */
  readonly admission?: AdmissionQueue | undefined;
  /** Returns this node's cluster identity. It is empty or absent before bootstrap. */
  readonly cluster?: () => string;
  /** Undefined if access control is disabled. */
  readonly accessControl?: AccessControl;
}

/** The state of one RPC, apart from its request message. */
export interface CallContext {
  /** The monotonic time at which the endpoint ends the RPC, whatever the handler is doing. */
  readonly deadlineMs: number;
  /**
   * True if another node forwarded the request, which must then not be forwarded again (rule D41).
   */
  readonly forwarded: boolean;
  /**
   * The client's gRPC library has sent this call so many times before. The count is not forwarded
   * to other nodes.
   */
  readonly previousAttempts?: number;
  /** The caller's permissions, or undefined if the caller is unrestricted. */
  readonly access?: UserPermissions | undefined;
  /** True once the deadline has passed, the RPC was cancelled or the connection was lost. */
  readonly ended: boolean;
  /**
   * True once the request may have had an effect, so that a later timeout has an unknown outcome
   * (rule D04). A handler sets this right before it proposes or forwards.
   */
  mayHaveApplied: boolean;
  /** A handler sets this if the request only reads, so that it is safe to run again (rule D425). */
  isReadOnly?: boolean;
  /**
   * Limits the total size of the values in the reply. Undefined for a reply with a single value.
   */
  replyBudget?: ReplyBudget;
  /** True for a read that only asks whether its keys exist, so that no large string is read for it. */
  ignoresValues?: boolean;
  /** True if independent callers share the reply, so that a blocked slot must not delay it (D243). */
  isMerged?: boolean;
  /** The call's part of the node's memory, if it is counted. */
  readonly reservation?: CallReservation | undefined;
  /** Returns a restricted caller's current permissions. Throws KvError if its credentials are no longer valid. */
  readonly reauthorize?: (() => UserPermissions | undefined) | undefined;
  /**
   * Stops counting a forwarded call as running while it waits for memory, so that its connection can
   * start others. Returns a function that calls `resume` when it is this call's turn again.
   */
  suspend?(): (resume: () => void) => void;
  /** A handler that waits sets this function, which the client port calls when `ended` becomes true. */
  onEnded?: (() => void) | undefined;
}

export type UnaryDone = (error: KvError | undefined, reply: Uint8Array | undefined) => void;

/**
 * A unary RPC handler. It must call `done` exactly once, possibly synchronously, and must not
 * throw.
 */
export type UnaryMethod = (request: Uint8Array, call: CallContext, done: UnaryDone) => void;

/** Handlers by method path, such as "/quorate.v1.KV/Put". */
export type UnaryMethods = ReadonlyMap<string, UnaryMethod>;

/**
 * The header that marks a forwarded request, which is never forwarded again. It is ignored if a
 * user sends it.
 */
export const forwardedHeader = 'x-quorate-forwarded';
