/**
 * Adapts errors to the automatic retries of gRPC libraries (gRFC A6).
 *
 * Invariant: a retried write never fails with the outcome `notApplied`. The application sees
 * only the error of the last attempt, and an earlier attempt may have been applied through another
 * node.
 */
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import { KvError } from '../../runtime/errors.js';
import { isWrite, unwrapOperation } from '../../wire/operations.js';
import { ProtocolError } from '../../wire/protocol-errors.js';
import { rpcsByPath } from '../../wire/rpc.js';
import { detailToError, toErrorDetail } from '../../wire/status.js';

/** The header in which a gRPC library says how often it has sent this call before. */
export const previousAttemptsHeader = 'grpc-previous-rpc-attempts';

/** A retry delay grows up to this value, which is the `maxBackoff` of the service config. */
const retryDelayMsMax = 2000;

export interface CallAttempt {
  readonly path: string;
  /** The number of earlier attempts of this call. */
  readonly previousAttempts: number;
}

/** Parses the header. A malformed value counts as a retry, because that is the safe assumption. */
export function parsePreviousAttempts(header: string | undefined): number {
  if (header === undefined) return 0;
  return /^\d{1,3}$/.test(header) ? Number(header) : 1;
}

/** Returns the error to send for an attempt. The error of a first attempt stays as it is. */
export function adaptErrorToAttempt(error: KvError, attempt: CallAttempt): KvError {
  if (attempt.previousAttempts === 0) return error;
  const mayWrite = rpcsByPath.get(attempt.path)?.mayWrite === true;
  const { message, fields } = mayWrite ? markOutcomeUnknown(error) : error;
  if (error instanceof ProtocolError)
    return new ProtocolError(error.status, message, fields.outcome);
  // A library that is given a delay skips its own exponential backoff. A constant delay of 50 ms
  // would use up all five attempts in 200 ms, so the delay doubles with each attempt.
  const { retryAfterMs = 0 } = fields;
  const doubledMs = Math.min(retryAfterMs * 2 ** attempt.previousAttempts, retryDelayMsMax);
  return new KvError(message, { ...fields, retryAfterMs: Math.max(retryAfterMs, doubledMs) });
}

/** Returns the reply to send for a retried batch. */
export function adaptRetriedReply(
  { operations = [] }: BatchRequest,
  reply: BatchReply,
): BatchReply {
  const results = (reply.results ?? []).map((result, at) => {
    const operation = operations[at];
    const body = operation && unwrapOperation(operation);
    if (!result.error || !body || !isWrite(body)) return result;
    return { error: toErrorDetail(markOutcomeUnknown(detailToError(result.error))) };
  });
  return { ...reply, results };
}

/** Returns the error for the retry of an RPC that may write and cannot have a session. */
export function unrepeatableCallError(name: string): KvError {
  return new KvError(
    `${name} was retried automatically, and an earlier attempt may have been applied: remove its retry policy`,
    { code: 'KV_INVALID', outcome: 'unknown' },
  );
}

function markOutcomeUnknown(error: KvError): KvError {
  if (error.outcome === 'unknown') return error;
  return new KvError(
    `an earlier attempt may have been applied, and its retry failed: ${error.message}`,
    { ...error.fields, outcome: 'unknown' },
  );
}
