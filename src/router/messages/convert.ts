/**
 * Validates decoded requests and converts them to shard operations, and converts results to
 * replies.
 *
 * Decoded byte fields alias the receive buffer. No copies are needed: a write is encoded into its
 * command before the RPC ends, and a read keeps its key only until it is answered.
 */
import type {
  CompareMessage,
  DeleteRequest,
  GrantRequest,
  IncrementRequest,
  OperationMessage,
  OperationResultMessage,
  PutRequest,
  ReplyHeader,
  SessionMessage,
  TxnRequest,
} from '../../../proto/messages.js';
import { invalid, KvError, notAppliedError, tooLargeError } from '../../runtime/errors.js';
import type {
  Compare,
  Condition,
  KeyOperation,
  LeaseId,
  LeaseOperation,
  Operation,
  Session,
  Transaction,
  Write,
} from '../../shard/apply/command.js';
import { groupKeysByLease } from '../../shard/apply/leases/lease-applier.js';
import type { ApiLimits } from '../../config/limits.js';
import {
  unwrapOperation,
  operationKinds,
  type OperationBody,
  type WriteBody,
  unwrapResult,
} from '../../wire/operations.js';
import type { OperationOutcome } from './outcomes.js';
import { toErrorDetail, detailToError } from '../../wire/status.js';

const sequenceMax = Number.MAX_SAFE_INTEGER;
const clientIdBytes = 16;
export const leaseTtlMsMin = 1000;
export const leaseTtlMsMax = 86_400_000;
/** A put may rewrite all members of its lease, and a migration must send a change in one piece. */
export const leasesPerTransactionMax = 4;

/**
 * Creates the KV_TOO_LARGE error for a size that exceeds its limit. The optional `remedy` is
 * appended to the message, and names the server option that sets the limit or says how to stay
 * within it.
 */
export function overLimitError(
  what: string,
  size: number,
  limit: number,
  remedy?: string,
): KvError {
  const suffix = remedy === undefined ? '' : ` (${remedy})`;
  return tooLargeError(`${what} is ${size}, the limit is ${limit}${suffix}`, { limit, size });
}

export function tooManyError(
  what: 'operations' | 'leases',
  length: number,
  limits: ApiLimits,
): KvError {
  return overLimitError(`number of ${what}`, length, limits.batchLengthMax, '--batch-length-max');
}

export function isValidKey({ length }: Uint8Array, limits: ApiLimits): boolean {
  return length > 0 && length <= limits.keyBytesMax;
}

/** Throws KvError for an empty or oversized key. */
export function checkKey(
  key: Uint8Array,
  limits: ApiLimits,
  subject = 'key length in bytes',
): void {
  if (key.length === 0) throw invalid('key is empty: a key has at least 1 byte');
  if (key.length > limits.keyBytesMax) {
    throw overLimitError(subject, key.length, limits.keyBytesMax, '--key-bytes-max');
  }
}

export function checkValue(value: Uint8Array, limits: ApiLimits): void {
  if (value.length > limits.valueBytesMax) {
    throw overLimitError(
      'value length in bytes',
      value.length,
      limits.valueBytesMax,
      '--value-bytes-max',
    );
  }
}

export function checkNonNegativeInteger(name: string, value: number): void {
  // A uint64 beyond 2^53 arrives as an inexact number.
  if (!Number.isSafeInteger(value) || value < 0) {
    throw invalid(`${name} must be an integer from 0 to ${sequenceMax}, got ${value}`);
  }
}

export function parseSession(message: SessionMessage | null | undefined): Session | undefined {
  if (message === null || message === undefined) return undefined;
  const { clientId, sequence, firstUnacknowledged = 0, notAfterMs = 0 } = message;
  if (clientId.length !== clientIdBytes) {
    throw invalid(
      `session.client_id must be ${clientIdBytes} random bytes, got ${clientId.length}`,
    );
  }
  checkNonNegativeInteger('session.sequence', sequence);
  checkNonNegativeInteger('session.first_unacknowledged', firstUnacknowledged);
  checkNonNegativeInteger('session.not_after_ms', notAfterMs);
  if (sequence === 0) throw invalid('session.sequence counts from 1, got 0');
  // `sequence + 1` must also be a safe integer, because the server may store it as the lowest
  // sequence number that the session retains.
  if (sequence >= sequenceMax) throw invalid(`session.sequence must lie below ${sequenceMax}`);
  if (firstUnacknowledged > sequence) {
    throw invalid(
      `session.first_unacknowledged (${firstUnacknowledged}) is above the sequence (${sequence}) of this write`,
    );
  }
  return { clientId, sequence, firstUnacknowledged, notAfterMs };
}

function parseCondition(
  ifAbsent: boolean | undefined,
  ifRevision: number | null | undefined,
): Condition {
  const revision = ifRevision ?? undefined;
  if (ifAbsent === true && revision !== undefined) {
    throw invalid('if_absent and if_revision exclude each other: send one of them');
  }
  if (ifAbsent === true) return { kind: 'absent' };
  if (revision === undefined) return { kind: 'none' };
  checkNonNegativeInteger('if_revision', revision);
  return { kind: 'revision', revision };
}

function parsePut(request: PutRequest, limits: ApiLimits): KeyOperation {
  checkKey(request.key, limits);
  checkValue(request.value, limits);
  const ttlMs = request.ttlMs ?? 0;
  checkNonNegativeInteger('ttl_ms', ttlMs);
  const put = {
    kind: 'put',
    key: request.key,
    value: request.value,
    ttlMs,
    condition: parseCondition(request.ifAbsent, request.ifRevision),
    returnPrevious: request.returnPrevious ?? false,
  } as const;
  // A node that does not know the field would make the key permanent without a TTL.
  if (request.keepExpiry === true && ttlMs === 0)
    throw invalid('keep_expiry needs ttl_ms, which applies if the key has no expiry');
  if (!request.lease) return request.keepExpiry === true ? { ...put, keepsExpiry: true } : put;
  const lease = parseLeaseId(request.lease, limits);
  if (ttlMs !== 0) throw invalid('lease and ttl_ms exclude each other: send one of them');
  return { ...put, lease };
}

export function parseLeaseId(message: LeaseId | null | undefined, limits: ApiLimits): LeaseId {
  if (!message || message.key.length === 0 || message.revision === 0)
    throw invalid('lease needs the key and the revision that Grant returned');
  const { key, revision } = message;
  checkKey(key, limits);
  checkNonNegativeInteger('lease.revision', revision);
  return { key, revision };
}

export function parseGrant({ key, ttlMs }: GrantRequest, limits: ApiLimits): LeaseOperation {
  checkKey(key, limits);
  checkLeaseTtl(ttlMs);
  return { kind: 'grant', key, ttlMs };
}

export function checkLeaseTtl(ttlMs: number): void {
  if (ttlMs < leaseTtlMsMin || ttlMs > leaseTtlMsMax)
    throw invalid(`ttl_ms must be from ${leaseTtlMsMin} to ${leaseTtlMsMax}, got ${ttlMs}`);
}

function parseDelete(request: DeleteRequest, limits: ApiLimits): KeyOperation {
  checkKey(request.key, limits);
  return {
    kind: 'delete',
    key: request.key,
    condition: parseCondition(false, request.ifRevision),
    returnPrevious: request.returnPrevious ?? false,
  };
}

function parseIncrement(request: IncrementRequest, limits: ApiLimits): KeyOperation {
  checkKey(request.key, limits);
  if (!Number.isSafeInteger(request.delta)) {
    throw notAppliedError(
      'KV_OUT_OF_RANGE',
      `delta must lie within +-(2^53 - 1), got ${request.delta}`,
    );
  }
  const ttlMs = request.ttlMs ?? 0;
  checkNonNegativeInteger('ttl_ms', ttlMs);
  return { kind: 'increment', key: request.key, delta: request.delta, ttlMs };
}

/** Converts an operation, and throws KvError if it is invalid or exceeds a limit. */
export function parseOperation(body: OperationBody, limits: ApiLimits): Operation {
  const { kind, request } = body;
  switch (kind) {
    case 'get':
      checkKey(request.key, limits);
      return { kind: 'get', key: request.key };
    case 'put':
      return parsePut(request, limits);
    case 'delete':
      return parseDelete(request, limits);
    case 'increment':
      return parseIncrement(request, limits);
  }
}

/** Returns the operation that a message contains. Throws KV_INVALID if the message is empty. */
export function requireOperationBody(message: OperationMessage): OperationBody {
  const body = unwrapOperation(message);
  if (body !== undefined) return body;
  throw invalid(`an operation is empty: set one of ${operationKinds.join(', ')}`);
}

/** Converts a write request to its operation and session. Throws KvError if it is invalid. */
export function parseWrite(body: WriteBody, limits: ApiLimits): Write {
  // The cast is safe, because `parseOperation` preserves the kind.
  const operation = parseOperation(body, limits) as KeyOperation;
  if (body.kind === 'put' && body.request.wallClockTtl === true)
    Object.assign(operation, { isWallClockTtl: true });
  return { operation, session: parseSession(body.request.session) };
}

function parseCompare(message: CompareMessage, limits: ApiLimits): Compare {
  const { key, exists, revision, value } = message;
  checkKey(key, limits);
  if (exists !== null && exists !== undefined) return { kind: 'exists', key, exists };
  if (revision !== null && revision !== undefined) {
    checkNonNegativeInteger('compare.revision', revision);
    return { kind: 'revision', key, revision };
  }
  if (value !== null && value !== undefined) return { kind: 'value', key, value };
  throw invalid('a compare is empty: set one of exists, revision, value');
}

export function parseTransaction(request: TxnRequest, limits: ApiLimits): Transaction {
  const compare = (request.compare ?? []).map((each) => parseCompare(each, limits));
  const whenTrue = (request.then ?? []).map((each) =>
    parseOperation(requireOperationBody(each), limits),
  );
  const whenFalse = (request.else ?? []).map((each) =>
    parseOperation(requireOperationBody(each), limits),
  );
  const length = compare.length + whenTrue.length + whenFalse.length;
  if (length === 0) throw invalid('the transaction is empty: give compare, then or else');
  if (length > limits.batchLengthMax) throw tooManyError('operations', length, limits);
  const leases = groupKeysByLease([...whenTrue, ...whenFalse]).length;
  if (leases > leasesPerTransactionMax)
    throw overLimitError('number of leases', leases, leasesPerTransactionMax);
  return { kind: 'transaction', compare, then: whenTrue, else: whenFalse };
}

/**
 * Builds one result of a batch or transaction reply. Each variant is also the reply of the
 * corresponding unary RPC.
 */
export function toResultMessage(
  result: OperationOutcome,
  header: ReplyHeader | undefined,
): OperationResultMessage {
  switch (result.kind) {
    case 'failed':
      return { error: toErrorDetail(result.error) };
    case 'get': {
      const { kv } = result;
      return { get: kv === undefined ? { header, found: false } : { header, found: true, kv } };
    }
    case 'put': {
      const { applied, revision, previous } = result;
      return { put: { header, applied, revision, previous } };
    }
    case 'delete': {
      const { applied, existed, revision, previous } = result;
      return { delete: { header, applied, existed, revision, previous } };
    }
    case 'increment':
      return { increment: { header, value: result.value, revision: result.revision } };
  }
}

/** Converts an operation back to a message, for forwarding to another node. */
export function toOperationMessage(
  operation: Operation,
  session?: SessionMessage,
): OperationMessage {
  switch (operation.kind) {
    case 'get':
      return { get: { key: operation.key } };
    case 'put': {
      const { key, value, ttlMs, returnPrevious, condition, lease } = operation;
      return {
        put: {
          session,
          key,
          value,
          ttlMs,
          returnPrevious,
          ...(operation.isWallClockTtl === true && { wallClockTtl: true }),
          ...(operation.keepsExpiry === true && { keepExpiry: true }),
          ...(lease && { lease }),
          ...toConditionFields(condition),
        },
      };
    }
    case 'delete': {
      const { key, returnPrevious, condition } = operation;
      const ifRevision = condition.kind === 'revision' ? condition.revision : null;
      return { delete: { session, key, returnPrevious, ifRevision } };
    }
    case 'increment': {
      const { key, delta, ttlMs } = operation;
      return { increment: { session, key, delta, ttlMs } };
    }
  }
}

function toConditionFields(condition: Condition): { ifAbsent?: true; ifRevision?: number } {
  if (condition.kind === 'absent') return { ifAbsent: true };
  return condition.kind === 'revision' ? { ifRevision: condition.revision } : {};
}

export function toCompareMessage(compare: Compare): { key: Uint8Array } {
  const { kind, ...fields } = compare;
  return fields;
}

/** Converts a result message from another node to an outcome. */
export function parseOutcome(message: OperationResultMessage | undefined): OperationOutcome {
  if (message?.error) return { kind: 'failed', error: detailToError(message.error) };
  const result = message && unwrapResult(message);
  switch (result?.kind) {
    case undefined:
      return { kind: 'failed', error: missingResultError() };
    case 'get':
      return { kind: 'get', kv: result.reply.kv ?? undefined };
    case 'put': {
      const { applied, revision, previous } = result.reply;
      return { kind: 'put', applied, revision, previous: previous ?? undefined };
    }
    case 'delete': {
      const { applied, existed, revision, previous } = result.reply;
      return { kind: 'delete', applied, existed, revision, previous: previous ?? undefined };
    }
    case 'increment':
      return { kind: 'increment', value: result.reply.value, revision: result.reply.revision };
  }
}

/** Converts the results of a transaction. Its omitted values share their errors, which are costly to create. */
export function parseTxnOutcomes(messages: readonly OperationResultMessage[]): OperationOutcome[] {
  const failures = new Map<string, OperationOutcome>();
  return messages.map((message) => {
    if (!message.error) return parseOutcome(message);
    const failure = failures.get(message.error.message) ?? parseOutcome(message);
    failures.set(message.error.message, failure);
    return failure;
  });
}

export function missingResultError(): KvError {
  return new KvError('the reply of the leader has no result for this operation', {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}
