/**
 * Validates the requests that callers pass to `QuorateClient`, and adds sessions and session tokens
 * to them.
 */
import { protobuf } from '../../proto/embedded.js';
import { lookupMessageType } from '../../proto/definitions.js';
import {
  ReadLevel,
  type LeaseId,
  type OperationMessage,
  type SessionMessage,
  type TxnRequest,
} from '../../proto/messages.js';
import { invalid, type KvError } from '../runtime/errors.js';
import { slotOf } from '../slots/slot.js';
import { unwrapOperation, isWrite } from '../wire/operations.js';
import { checkFieldNames, checkOperationNames } from './field-names.js';
import { SessionToken } from './session-token.js';
import { withFields } from '../wire/own-fields.js';

/**
 * `QuorateClient.batch` sends its operations in consecutive slices, each with at most this many
 * operations and value bytes.
 */
const sliceLengthMax = 10_000;
const sliceBytesMax = 16 * 1024 * 1024;

export function withSession(message: OperationMessage, session: SessionMessage): OperationMessage {
  const body = unwrapOperation(message);
  return body !== undefined && isWrite(body)
    ? { [body.kind]: withFields(body.request, { session }) }
    : message;
}

/** Adds the session token to an operation. A read without a level defaults to AT_LEAST. */
export function withToken(message: OperationMessage, token: SessionToken): OperationMessage {
  const body = unwrapOperation(message);
  if (body === undefined) return message;
  const { kind, request } = body;
  if (kind !== 'get') return { [kind]: withFields(request, { header: token.headerOf('none') }) };
  const header = token.headerOf(slotOf(request.key));
  return { get: withFields(request, { level: request.level ?? ReadLevel.AT_LEAST, header }) };
}

/** Returns whether followers may answer a read at this level. */
export function isForAnyReplica(level: number | undefined): boolean {
  return level === ReadLevel.STALE || level === ReadLevel.AT_LEAST;
}

/** Validates a transaction and returns its first key, by which it is routed. Throws KvError. */
export function checkTxn({
  compare = [],
  then = [],
  else: otherwise = [],
}: TxnRequest): Uint8Array {
  if (![compare, then, otherwise].every(Array.isArray)) throw usageError('txn');
  const operations = [...then, ...otherwise];
  for (const element of [...compare, ...operations]) checkRequest('txn', element);
  for (const { key, revision, value } of compare) {
    checkBytes('key', key);
    if (value !== undefined && value !== null) checkBytes('value', value);
    checkInteger('revision', revision);
  }
  for (const comparison of compare) checkFieldNames('compare', comparison);
  for (const operation of operations) {
    checkOperationFields(operation);
    checkOperationNames(operation);
  }
  const key = compare[0]?.key ?? unwrapOperation(operations[0] ?? {})?.request.key;
  if (key !== undefined) return key;
  throw invalid('a transaction needs at least one compare or operation');
}

/** Returns the key that an operation writes, or undefined for a read or a malformed key. */
export function findWrittenKey(message: OperationMessage): Uint8Array | undefined {
  const body = unwrapOperation(message);
  const key: unknown = body !== undefined && isWrite(body) ? body.request.key : undefined;
  return key instanceof Uint8Array ? key : undefined;
}

const usageExamples = {
  get: "get({ key: Buffer.from('name') })",
  put: "put({ key: Buffer.from('name'), value: Buffer.from('text') })",
  delete: "delete({ key: Buffer.from('name') })",
  increment: "increment({ key: Buffer.from('name'), delta: 1 })",
  txn: 'txn({ compare: [...], then: [...], else: [...] })',
  scan: "scan({ prefix: 'user:' })",
  grant: "grant({ key: Buffer.from('{name}lease'), ttlMs: 10_000 })",
  lease: "lease({ key: Buffer.from('{name}lease'), ttlMs: 10_000 })",
  renew: 'renew({ leases: [id] })',
  revoke: 'revoke({ lease: id })',
  showLease: 'showLease({ lease: id })',
  range: "range({ prefix: 'user:' })",
  rangePage: "rangePage({ prefix: 'user:', limit: 100 })",
  countRange: "countRange({ prefix: 'user:' })",
  batch: "batch([{ get: { key: Buffer.from('name') } }])",
} as const;

/**
 * Throws if the caller passed a key in place of a request object, as plain JavaScript allows.
 * Without this check, `scan('prefix')` would return all keys.
 */
export function checkRequest(method: keyof typeof usageExamples, request: unknown): void {
  const isObject = typeof request === 'object' && request !== null;
  if (isObject && !Array.isArray(request) && !(request instanceof Uint8Array)) return;
  throw usageError(method);
}

function usageError(method: keyof typeof usageExamples): KvError {
  return invalid(`${method} takes its arguments in this form: ${usageExamples[method]}`);
}

/** Describes a rejected argument for an error message. Strings are not shown, because they may be secrets. */
export function describeValue(value: unknown): string {
  if (value === null || ['undefined', 'number', 'boolean'].includes(typeof value))
    return String(value);
  if (value instanceof Uint8Array) return 'a Uint8Array';
  if (Array.isArray(value)) return 'an array';
  return typeof value === 'object' ? 'an object' : `a ${typeof value}`;
}

/** Rejects options that are not an object, and an authentication token in the place of a session token. */
export function checkOperationOptions(options: {
  readonly token?: unknown;
  readonly sessionToken?: unknown;
}): void {
  if (typeof options !== 'object' || options === null)
    throw invalid(
      `options must be an object such as { timeoutMs: 1000 }, got ${describeValue(options)}`,
    );
  const token = options.sessionToken ?? options.token;
  if (token !== undefined && !(token instanceof SessionToken))
    throw invalid(
      `the token of an operation must be a SessionToken, got ${describeValue(token)}: ` +
        'use SessionToken.parse(text), or pass an authentication token to the constructor as { authToken }',
    );
}

/** Rejects a level such as 'stale', which the encoder would silently turn into LINEARIZABLE. */
export function checkReadLevel(field: string, value: unknown): void {
  if (value === undefined || value === null || typeof value === 'number') return;
  throw invalid(`${field} must be a number such as ReadLevel.STALE, got ${describeValue(value)}`);
}

export function checkBatch(operations: unknown): void {
  if (!Array.isArray(operations)) throw invalid(`batch takes an array: ${usageExamples.batch}`);
  for (const operation of operations) checkRequest('batch', operation);
}

export function checkCommands(key: unknown, commands: unknown): void {
  const isArgv = (argv: unknown): boolean =>
    Array.isArray(argv) &&
    argv.every((arg) => typeof arg === 'string' || arg instanceof Uint8Array);
  if (key instanceof Uint8Array && Array.isArray(commands) && commands.every(isArgv)) return;
  throw invalid(
    "a command takes its key as a Uint8Array, and its arguments as an array of strings or bytes: command(Buffer.from('h'), ['HGET', 'h', 'field'])",
  );
}

/** Rejects anything but bytes. The encoder would silently decode a string as base64. */
export function checkBytes(field: string, value: unknown): void {
  if (value instanceof Uint8Array) return;
  throw invalid(`${field} must be a Uint8Array, got ${typeof value}: encode text as UTF-8`);
}

/**
 * Rejects anything but a safe integer. The encoder would truncate a TTL of 0.5 ms to 0, which means
 * "never expires".
 */
export function checkInteger(field: string, value: unknown, min = 0): void {
  if (value === undefined || value === null) return;
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= min) return;
  throw invalid(
    `${field} must be an integer from ${min === 0 ? 0 : '-(2^53 - 1)'} to 2^53 - 1, got ${String(value)}`,
  );
}

export function isLeaseId(value: unknown): value is LeaseId {
  const { key, revision }: Partial<Record<keyof LeaseId, unknown>> = value ?? {};
  return key instanceof Uint8Array && Number.isSafeInteger(revision) && Number(revision) > 0;
}

function checkLeaseId(field: string, value: unknown): asserts value is LeaseId {
  if (!isLeaseId(value))
    throw invalid(
      `${field} must be the id of a lease, with its key and revision, got ${describeValue(value)}: parseLeaseId() converts text and JSON`,
    );
}

/** Rejects a deadline that is NaN, which happens if the caller's `timeoutMs` is not a number. */
export function checkDeadline(deadline: number): void {
  if (!Number.isNaN(deadline)) return;
  throw invalid('timeoutMs must be a number of milliseconds, got NaN');
}

type FieldValidator = (name: string, value: unknown) => void;

const validatorsByFieldType: Readonly<Partial<Record<string, FieldValidator>>> = {
  bytes: checkBytes,
  ReadLevel: checkReadLevel,
  LeaseId: (name, value) => {
    if (value !== undefined && value !== null) checkLeaseId(name, value);
  },
  uint64: (name, value) => {
    checkInteger(name, value);
  },
  int64: (name, value) => {
    // The only signed field is the `delta` of an increment, which would add 0 if it were left out.
    if (value === undefined) throw invalid(`${name} is missing: ${usageExamples.increment}`);
    checkInteger(name, value, Number.MIN_SAFE_INTEGER);
  },
};

/**
 * For each kind of operation, the fields whose values the encoder could silently change, each with
 * its validator.
 */
const fieldValidatorsByOperation = new Map(
  lookupMessageType('quorate.v1.Operation').fieldsArray.map(({ name, resolvedType }) => {
    const fields = resolvedType instanceof protobuf.Type ? resolvedType.fieldsArray : [];
    return [
      name,
      fields.flatMap((field) => {
        const check = validatorsByFieldType[field.type];
        return check === undefined ? [] : [{ name: field.name, check }];
      }),
    ] as const;
  }),
);

export function checkOperationFields(message: OperationMessage): void {
  const body = unwrapOperation(message);
  if (body === undefined) return;
  checkRequest(body.kind, body.request);
  for (const { name, check } of fieldValidatorsByOperation.get(body.kind) ?? [])
    check(name, Reflect.get(body.request, name));
}

/**
 * Returns the next operations starting at `from`: as many as the slice limits allow, and at least
 * one.
 */
export function takeOperationSlice(
  operations: readonly OperationMessage[],
  from: number,
): OperationMessage[] {
  const slice: OperationMessage[] = [];
  let bytes = 0;
  for (let at = from; at < operations.length && slice.length < sliceLengthMax; at++) {
    const operation = operations[at] ?? {};
    bytes += operation.put?.value?.byteLength ?? 0;
    if (slice.length > 0 && bytes > sliceBytesMax) break;
    slice.push(operation);
  }
  return slice;
}
