/**
 * Converts between a KvError and its gRPC form: a status code, a message, and a google.rpc.Status
 * with an ErrorDetail in the trailer `grpc-status-details-bin`. Decoding never throws, because the
 * reply may come from a server that is not a Quorate node.
 */
import type { IncomingHttpHeaders } from 'node:http2';
import { createCodec } from '../../proto/definitions.js';
import { OutcomeCode, type ErrorDetail } from '../../proto/messages.js';
import { isRedirect, KvError, type ErrorCode, messageOf } from '../runtime/errors.js';
import { decodeGrpcMessage } from './grpc-frame.js';
import { ProtocolError } from './protocol-errors.js';

/** The status codes of the gRPC specification. */
export const GrpcStatus = {
  OK: 0,
  CANCELLED: 1,
  UNKNOWN: 2,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  NOT_FOUND: 5,
  ALREADY_EXISTS: 6,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  FAILED_PRECONDITION: 9,
  ABORTED: 10,
  OUT_OF_RANGE: 11,
  UNIMPLEMENTED: 12,
  INTERNAL: 13,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
} as const;

export const grpcStatusByCode: Readonly<Record<ErrorCode, number>> = {
  KV_INVALID: GrpcStatus.INVALID_ARGUMENT,
  KV_TOO_LARGE: GrpcStatus.INVALID_ARGUMENT,
  KV_NOT_LEADER: GrpcStatus.UNAVAILABLE,
  KV_WRONG_SHARD: GrpcStatus.UNAVAILABLE,
  KV_MOVING: GrpcStatus.UNAVAILABLE,
  KV_OVERLOADED: GrpcStatus.RESOURCE_EXHAUSTED,
  KV_DISK_FULL: GrpcStatus.RESOURCE_EXHAUSTED,
  KV_DEADLINE: GrpcStatus.DEADLINE_EXCEEDED,
  KV_UNAVAILABLE: GrpcStatus.UNAVAILABLE,
  // This must not be UNAVAILABLE: gRPC libraries retry that status automatically, and a blind retry
  // may write twice.
  KV_UNKNOWN_OUTCOME: GrpcStatus.ABORTED,
  KV_NOT_INTEGER: GrpcStatus.FAILED_PRECONDITION,
  KV_WRONG_TYPE: GrpcStatus.FAILED_PRECONDITION,
  KV_DAMAGED: GrpcStatus.FAILED_PRECONDITION,
  KV_OUT_OF_RANGE: GrpcStatus.OUT_OF_RANGE,
  KV_SESSION_EXPIRED: GrpcStatus.FAILED_PRECONDITION,
  KV_SESSION_FORGOTTEN: GrpcStatus.FAILED_PRECONDITION,
  KV_SESSION_MISMATCH: GrpcStatus.FAILED_PRECONDITION,
  KV_TOKEN_MISMATCH: GrpcStatus.FAILED_PRECONDITION,
  KV_COMPACTED: GrpcStatus.OUT_OF_RANGE,
  KV_LEASE_GONE: GrpcStatus.NOT_FOUND,
  KV_EXPIRED: GrpcStatus.NOT_FOUND,
  KV_EXISTS: GrpcStatus.ALREADY_EXISTS,
  KV_LOCK_HELD: GrpcStatus.FAILED_PRECONDITION,
  KV_WRONG_CLUSTER: GrpcStatus.FAILED_PRECONDITION,
  KV_UNAUTHENTICATED: GrpcStatus.UNAUTHENTICATED,
  KV_FORBIDDEN: GrpcStatus.PERMISSION_DENIED,
  KV_SLOW_CLIENT: GrpcStatus.ABORTED,
  KV_CANCELLED: GrpcStatus.CANCELLED,
  KV_UNIMPLEMENTED: GrpcStatus.UNIMPLEMENTED,
  KV_INTERNAL: GrpcStatus.INTERNAL,
};

interface StatusMessage {
  code: number;
  message: string;
  details?: { type_url: string; value: Uint8Array }[];
}

const detailCodec = createCodec<ErrorDetail>('quorate.v1.ErrorDetail');
const statusCodec = createCodec<StatusMessage>('google.rpc.Status');
const errorDetailTypeUrl = 'type.googleapis.com/quorate.v1.ErrorDetail';

/** The gRPC trailers that report a failed call. */
export interface StatusTrailers {
  readonly code: number;
  readonly message: string;
  /** An encoded google.rpc.Status. */
  readonly details: Uint8Array;
  /**
   * A gRPC library must wait this long before it retries. The value -1 forbids the retry (gRFC A6).
   */
  readonly pushbackMs: number | undefined;
}

/**
 * Converts anything that an RPC handler throws to a KvError. Any other exception is a bug, and its
 * outcome is unknown.
 */
export function toKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  const text = messageOf(error);
  return new KvError(`internal error: ${text}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
    cause: error,
  });
}

/**
 * Returns the gRPC status for an error code. An error forwarded from a newer node may have a code
 * that this version does not know.
 */
export function toGrpcStatus(code: ErrorCode): number {
  return Object.hasOwn(grpcStatusByCode, code) ? grpcStatusByCode[code] : GrpcStatus.UNKNOWN;
}

const statusNames = new Map<number, string>(
  Object.entries(GrpcStatus).map(([name, status]) => [status, name]),
);

function chooseStatus(error: KvError): number {
  return error instanceof ProtocolError ? GrpcStatus[error.status] : toGrpcStatus(error.code);
}

/** Returns the name of an error's gRPC status, such as UNAVAILABLE, for metrics. */
export function toGrpcStatusName(error: KvError): string {
  return statusNames.get(chooseStatus(error)) ?? 'UNKNOWN';
}

/**
 * The size limit of an error message. Clients may limit trailers to 8 KiB, and the trailers contain
 * the message three times.
 */
const errorMessageBytesMax = 1024;

/**
 * Truncates an error message for sending. A message may quote a caller's input, which can have any
 * length.
 */
export function truncateMessage(message: string): string {
  const bytes = Buffer.from(message, 'utf8');
  if (bytes.length <= errorMessageBytesMax) return message;
  // A multi-byte character that is cut in two decodes as U+FFFD, so remove it.
  return `${bytes.toString('utf8', 0, errorMessageBytesMax - 4).replace(/\uFFFD$/, '')}...`;
}

/** Converts an error to the ErrorDetail that is sent in trailers and in batch results. */
export function toErrorDetail(error: KvError): ErrorDetail {
  const { leaderNode, leaderAddress, mapVersion, retryAfterMs, limit, size } = error.fields;
  const { shardId, slotEpoch, pinSlot, succeeded, revision = 0 } = error.fields;
  return {
    code: error.code,
    outcome: error.outcome === 'unknown' ? OutcomeCode.UNKNOWN : OutcomeCode.NOT_APPLIED,
    message: truncateMessage(error.message),
    leaderNode: leaderNode ?? 0,
    leaderAddress: leaderAddress ?? '',
    mapVersion: mapVersion ?? 0,
    retryAfterMs: retryAfterMs ?? 0,
    limit: limit ?? 0,
    size: size ?? 0,
    shardId: shardId ?? 0,
    slotEpoch: slotEpoch ?? 0,
    pinSlot: pinSlot ?? 0,
    ...(succeeded === undefined ? {} : { succeeded, revision }),
  };
}

/** Encodes an error as an ErrorDetail message. */
export function encodeError(error: KvError): Uint8Array {
  return detailCodec.encode(toErrorDetail(error));
}

/** Decodes an ErrorDetail message. A malformed one becomes an error with an unknown outcome. */
export function decodeError(bytes: Uint8Array): KvError {
  try {
    return detailToError(detailCodec.decode(bytes));
  } catch (malformed) {
    return toKvError(malformed);
  }
}

export function toStatusTrailers(error: KvError): StatusTrailers {
  const message = truncateMessage(error.message);
  const code = chooseStatus(error);
  const value = encodeError(error);
  const details = statusCodec.encode({
    code,
    message,
    details: [{ type_url: errorDetailTypeUrl, value }],
  });
  return { code, message, details, pushbackMs: choosePushbackMs(error) };
}

/**
 * Returns the retry delay for an error. It forbids retries for a full disk, which has the same gRPC
 * status as an overload, but lasts longer than a call's retries.
 */
function choosePushbackMs({ code, fields: { retryAfterMs = 0 } }: KvError): number | undefined {
  if (code === 'KV_DISK_FULL') return -1;
  return retryAfterMs > 0 ? Math.ceil(retryAfterMs) : undefined;
}

/**
 * The error codes for statuses without an ErrorDetail, which come from a gRPC library, a proxy or
 * an unrelated server.
 */
const codeByGrpcStatus: Readonly<Partial<Record<number, ErrorCode>>> = {
  [GrpcStatus.CANCELLED]: 'KV_CANCELLED',
  [GrpcStatus.DEADLINE_EXCEEDED]: 'KV_DEADLINE',
  [GrpcStatus.RESOURCE_EXHAUSTED]: 'KV_OVERLOADED',
  [GrpcStatus.UNIMPLEMENTED]: 'KV_UNIMPLEMENTED',
  [GrpcStatus.UNAVAILABLE]: 'KV_UNAVAILABLE',
};

/**
 * Converts headers or trailers with a non-zero `grpc-status`, received from `endpoint`, to a
 * KvError.
 */
export function statusToError(status: IncomingHttpHeaders, endpoint: string): KvError {
  const header = status['grpc-status-details-bin'];
  const detail = typeof header === 'string' ? decodeDetail(header) : undefined;
  if (detail !== undefined) return detailToError(detail);
  const number = Number(status['grpc-status']);
  const message = decodeGrpcMessage(String(status['grpc-message'] ?? `status ${number}`));
  // gRPC libraries use the same status for an oversized message and for a full queue.
  const isTooLarge =
    number === GrpcStatus.RESOURCE_EXHAUSTED && message.includes('larger than max');
  return new KvError(`${endpoint}: ${message}`, {
    code: isTooLarge ? 'KV_TOO_LARGE' : (codeByGrpcStatus[number] ?? 'KV_INTERNAL'),
    outcome: number === GrpcStatus.UNIMPLEMENTED ? 'notApplied' : 'unknown',
  });
}

/** Converts an ErrorDetail from trailers or from a batch result to a KvError. */
export function detailToError(detail: ErrorDetail): KvError {
  const { pinSlot = 0, succeeded, revision = 0 } = detail;
  return new KvError(detail.message, {
    // A newer node may send codes that this version does not know. They reach the caller unchanged.
    code: detail.code as ErrorCode,
    outcome: detail.outcome === OutcomeCode.UNKNOWN ? 'unknown' : 'notApplied',
    leaderNode: detail.leaderNode ?? 0,
    leaderAddress: detail.leaderAddress ?? '',
    mapVersion: detail.mapVersion ?? 0,
    retryAfterMs: detail.retryAfterMs ?? 0,
    limit: detail.limit ?? 0,
    size: detail.size ?? 0,
    shardId: detail.shardId ?? 0,
    slotEpoch: detail.slotEpoch ?? 0,
    // Keep `pinSlot`, the dedicated slot of a pinned key. Without it the error would appear to
    // refer to the key's hash slot, which has a different owner.
    ...(pinSlot > 0 ? { pinSlot } : {}),
    ...(typeof succeeded === 'boolean' ? { succeeded, revision } : {}),
  });
}

/** Returns whether the headers or trailers that ended a call, if any, redirect the client. */
export function hasRedirectDetail(status: Readonly<Record<string, unknown>> | undefined): boolean {
  const header = status?.['grpc-status-details-bin'];
  const detail = typeof header === 'string' ? decodeDetail(header) : undefined;
  return detail !== undefined && isRedirect(detail.code, detail);
}

function decodeDetail(header: string): ErrorDetail | undefined {
  try {
    const value = statusCodec.decode(Buffer.from(header, 'base64')).details?.[0]?.value;
    return value === undefined ? undefined : detailCodec.decode(value);
  } catch {
    // The details are malformed, so the caller falls back to the plain gRPC status.
    return undefined;
  }
}
