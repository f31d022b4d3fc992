/**
 * The interface between the gRPC endpoints and unary handlers: a handler takes bytes, and returns
 * bytes or a KvError. It uses callbacks, not promises, because every put and get takes this path.
 */
import type { AccessControl } from '../../auth/access.js';
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { Call } from '../../shard/base/call.js';
import type { AdmissionQueue } from '../admission/admission-queue.js';
import type { CallMemory } from '../memory/call-memory.js';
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

export type UnaryDone = (error: KvError | undefined, reply: Uint8Array | undefined) => void;

/**
 * A unary RPC handler. It must call `done` exactly once, possibly synchronously, and must not
 * throw.
 */
export type UnaryMethod = (request: Uint8Array, call: Call, done: UnaryDone) => void;

/** Handlers by method path, such as "/quorate.v1.KV/Put". */
export type UnaryMethods = ReadonlyMap<string, UnaryMethod>;

/**
 * The header that marks a forwarded request, which is never forwarded again. It is ignored if a
 * user sends it.
 */
export const forwardedHeader = 'x-quorate-forwarded';
