/**
 * Errors between their two forms: a KvError, and what gRPC sends. That is a status code, a message, and a
 * google.rpc.Status with an ErrorDetail in the trailer `grpc-status-details-bin`. Reading never throws: the bytes
 * may come from a stranger at a node's address.
 */
import type { IncomingHttpHeaders } from 'node:http2';
import { codecOf } from '../../proto/definitions.js';
import { OutcomeCode, type ErrorDetail } from '../../proto/messages.js';
import { KvError, type ErrorCode, messageOf } from '../errors.js';
import { decodeGrpcMessage } from './grpc-frame.js';

/** gRPC status codes (numbers of the gRPC specification). */
export const GrpcStatus = {
  OK: 0,
  CANCELLED: 1,
  UNKNOWN: 2,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  NOT_FOUND: 5,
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

const statusOf: Readonly<Record<ErrorCode, number>> = {
  KV_INVALID: GrpcStatus.INVALID_ARGUMENT,
  KV_TOO_LARGE: GrpcStatus.INVALID_ARGUMENT,
  KV_NOT_LEADER: GrpcStatus.UNAVAILABLE,
  KV_WRONG_SHARD: GrpcStatus.UNAVAILABLE,
  KV_MOVING: GrpcStatus.UNAVAILABLE,
  KV_OVERLOADED: GrpcStatus.RESOURCE_EXHAUSTED,
  KV_DISK_FULL: GrpcStatus.RESOURCE_EXHAUSTED,
  KV_DEADLINE: GrpcStatus.DEADLINE_EXCEEDED,
  KV_UNAVAILABLE: GrpcStatus.UNAVAILABLE,
  // Not UNAVAILABLE: libraries retry that by themselves, and a blind retry may write twice.
  KV_UNKNOWN_OUTCOME: GrpcStatus.ABORTED,
  KV_NOT_INTEGER: GrpcStatus.FAILED_PRECONDITION,
  KV_WRONG_TYPE: GrpcStatus.FAILED_PRECONDITION,
  KV_OUT_OF_RANGE: GrpcStatus.OUT_OF_RANGE,
  KV_SESSION_EXPIRED: GrpcStatus.FAILED_PRECONDITION,
  KV_SESSION_FORGOTTEN: GrpcStatus.FAILED_PRECONDITION,
  KV_SESSION_MISMATCH: GrpcStatus.FAILED_PRECONDITION,
  KV_TOKEN_MISMATCH: GrpcStatus.FAILED_PRECONDITION,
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

const detailCodec = codecOf<ErrorDetail>('quorate.v1.ErrorDetail');
const statusCodec = codecOf<StatusMessage>('google.rpc.Status');
const detailUrl = 'type.googleapis.com/quorate.v1.ErrorDetail';

/** A failed call as the trailers of its reply. */
export interface StatusTrailers {
  readonly code: number;
  readonly message: string;
  /** Encoded google.rpc.Status. */
  readonly details: Uint8Array;
}

/** Anything thrown inside a call becomes a KvError; what is none is a bug, with unknown outcome. */
export function toKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  const text = messageOf(error);
  return new KvError(`internal error: ${text}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
    cause: error,
  });
}

/** An error that a newer node told may have a code that this one does not know. */
export function grpcStatusOf(code: ErrorCode): number {
  return Object.hasOwn(statusOf, code) ? statusOf[code] : GrpcStatus.UNKNOWN;
}

/** Clients may take no more than 8 KiB of trailers, where a message stands three times. */
const messageBytesMax = 1024;

/** The message as it goes out: what a caller sent may be in it, of any length. */
export function shortMessage(message: string): string {
  const bytes = Buffer.from(message, 'utf8');
  if (bytes.length <= messageBytesMax) return message;
  // A character that is cut in two decodes as U+FFFD.
  return `${bytes.toString('utf8', 0, messageBytesMax - 4).replace(/\uFFFD$/, '')}...`;
}

/** The ErrorDetail of an error, as it stands in trailers and in the results of a batch. */
export function errorDetail(error: KvError): ErrorDetail {
  const { leaderNode, leaderAddress, mapVersion, retryAfterMs, limit, size } = error.fields;
  const { shardId, slotEpoch, pinSlot, succeeded, revision = 0 } = error.fields;
  return {
    code: error.code,
    outcome: error.outcome === 'unknown' ? OutcomeCode.UNKNOWN : OutcomeCode.NOT_APPLIED,
    message: shortMessage(error.message),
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

export function statusTrailers(error: KvError): StatusTrailers {
  const message = shortMessage(error.message);
  const code = grpcStatusOf(error.code);
  const value = detailCodec.encode(errorDetail(error));
  const details = statusCodec.encode({
    code,
    message,
    details: [{ type_url: detailUrl, value }],
  });
  return { code, message, details };
}

/** What a status without details means: gRPC itself said it, a proxy, or a stranger. */
const plainCodes: Readonly<Partial<Record<number, ErrorCode>>> = {
  [GrpcStatus.CANCELLED]: 'KV_CANCELLED',
  [GrpcStatus.DEADLINE_EXCEEDED]: 'KV_DEADLINE',
  [GrpcStatus.RESOURCE_EXHAUSTED]: 'KV_OVERLOADED',
  [GrpcStatus.UNIMPLEMENTED]: 'KV_UNIMPLEMENTED',
  [GrpcStatus.UNAVAILABLE]: 'KV_UNAVAILABLE',
};

/** `status`: the headers or trailers with `grpc-status`, which is not 0. `endpoint`: who answered. */
export function errorOfStatus(status: IncomingHttpHeaders, endpoint: string): KvError {
  const header = status['grpc-status-details-bin'];
  const detail = typeof header === 'string' ? decodeDetail(header) : undefined;
  if (detail !== undefined) return errorOfDetail(detail);
  const number = Number(status['grpc-status']);
  const message = decodeGrpcMessage(String(status['grpc-message'] ?? `status ${number}`));
  // gRPC's libraries have one status for a message over the limit and for a full queue.
  const isTooLarge =
    number === GrpcStatus.RESOURCE_EXHAUSTED && message.includes('larger than max');
  return new KvError(`${endpoint}: ${message}`, {
    code: isTooLarge ? 'KV_TOO_LARGE' : (plainCodes[number] ?? 'KV_INTERNAL'),
    outcome: number === GrpcStatus.UNIMPLEMENTED ? 'notApplied' : 'unknown',
  });
}

/** An ErrorDetail, from trailers or from the result of a batch, as the error it stands for. */
export function errorOfDetail(detail: ErrorDetail): KvError {
  const { pinSlot = 0, succeeded, revision = 0 } = detail;
  return new KvError(detail.message, {
    // A newer node may know more codes: they reach the caller as they are.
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
    // Without it the error would speak of the key's hash slot, whose owner is another.
    ...(pinSlot > 0 ? { pinSlot } : {}),
    ...(typeof succeeded === 'boolean' ? { succeeded, revision } : {}),
  });
}

function decodeDetail(header: string): ErrorDetail | undefined {
  try {
    const value = statusCodec.decode(Buffer.from(header, 'base64')).details?.[0]?.value;
    return value === undefined ? undefined : detailCodec.decode(value);
  } catch {
    // The plain status speaks instead.
    return undefined;
  }
}
