/**
 * Adapts errors to the automatic retries of gRPC libraries (gRFC A6).
 *
 * Invariant (D400): a retried write never fails with the outcome `notApplied`. The application sees
 * only the error of the last attempt, and an earlier attempt may have been applied through another
 * node.
 */
import type { OperationResultMessage } from '../../../proto/messages.js';
import { KvError } from '../../runtime/errors.js';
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
  const isWrite = rpcsByPath.get(attempt.path)?.mayWrite === true;
  const { message, fields } = isWrite ? markOutcomeUnknown(error) : error;
  if (error instanceof ProtocolError)
    return new ProtocolError(error.status, message, fields.outcome);
  // A library that is given a delay skips its own exponential backoff. A constant delay of 50 ms
  // would use up all five attempts in 200 ms, so the delay doubles with each attempt.
  const { retryAfterMs = 0 } = fields;
  const doubledMs = Math.min(retryAfterMs * 2 ** attempt.previousAttempts, retryDelayMsMax);
  return new KvError(message, { ...fields, retryAfterMs: Math.max(retryAfterMs, doubledMs) });
}

/** Returns the result to send for a write within a retried batch. */
export function adaptRetriedResult(result: OperationResultMessage): OperationResultMessage {
  if (!result.error) return result;
  return { error: toErrorDetail(markOutcomeUnknown(detailToError(result.error))) };
}

function markOutcomeUnknown(error: KvError): KvError {
  if (error.outcome === 'unknown') return error;
  return new KvError(
    `an earlier attempt may have been applied, and its retry failed: ${error.message}`,
    { ...error.fields, outcome: 'unknown' },
  );
}
