/** Builds the gRPC status that ends a call, and the headers that carry it. */
import { status as statusCodes } from '@grpc/grpc-js';
import { tooLargeError, unknownOutcomeError, type KvError } from '../../runtime/errors.js';
import { encodeGrpcMessage } from '../../wire/grpc-frame.js';
import { rpc } from '../../wire/rpc.js';
import { toStatusTrailers } from '../../wire/status.js';
import { acceptedEncodings } from './compression.js';

export const replyContentType = 'application/grpc+proto';
export const pushbackTrailer = 'grpc-retry-pushback-ms';

export interface CallStatus {
  readonly code: number;
  readonly message: string;
  /** The encoded error details, which include the outcome of a write. */
  readonly details?: Uint8Array;
  /** The client must wait this long before it retries. The value -1 forbids a retry. */
  readonly pushbackMs?: number | undefined;
}

export const okStatus: CallStatus = { code: statusCodes.OK, message: '' };

/**
 * Returns the status for a request message that is rejected unread. On a Pipeline it must not say
 * `notApplied`, because the stream's earlier batches may still be applied.
 */
export function toRejectionStatus(path: string, error: KvError): CallStatus {
  const status = toStatusTrailers(error);
  if (path !== rpc.pipeline.path) return status;
  const { code, message } = status;
  if (error.code === 'KV_OVERLOADED') return toStatusTrailers(unknownOutcomeError(message));
  return { code: error.code === 'KV_TOO_LARGE' ? statusCodes.RESOURCE_EXHAUSTED : code, message };
}

export function byteLimitError(
  what: string,
  size: number,
  limit: number,
  option?: string,
): KvError {
  const source = option === undefined ? '' : ` (${option})`;
  return tooLargeError(`${what} is ${size} bytes, the limit is ${limit}${source}`, { limit, size });
}

export function buildStatusTrailers({
  code,
  message,
  details,
  pushbackMs,
}: CallStatus): Record<string, string> {
  return {
    'grpc-status': String(code),
    ...(message !== '' && { 'grpc-message': encodeGrpcMessage(message) }),
    ...(details && { 'grpc-status-details-bin': Buffer.from(details).toString('base64') }),
    ...(pushbackMs !== undefined && { [pushbackTrailer]: String(pushbackMs) }),
  };
}

/** Returns the only header block of a response that has a status but no message. */
export function buildTrailersOnlyResponse(status: CallStatus): Record<string, string> {
  return {
    ':status': '200',
    'content-type': replyContentType,
    ...buildStatusTrailers(status),
    'grpc-accept-encoding': acceptedEncodings,
  };
}

/**
 * Returns the HTTP error status for a request that is not gRPC, or undefined for a gRPC request. A
 * gRPC error has HTTP status 200, which other HTTP/2 clients would take for success.
 */
export function findNonGrpcHttpStatus(
  method: string | undefined,
  contentType: string | undefined,
): 405 | 415 | undefined {
  if (method !== 'POST') return 405;
  // Check the most common value first, because string equality is faster than `startsWith`.
  if (contentType === 'application/grpc') return undefined;
  return contentType?.startsWith('application/grpc') === true ? undefined : 415;
}
