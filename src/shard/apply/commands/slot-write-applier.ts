/**
 * Evaluates a gRPC write: a put, delete, increment, transaction or lease operation. Its operations
 * share one change number in each slot.
 */
import { encodeAscii, noBytes, toMapKey } from '../../../runtime/bytes.js';
import { noKey } from '../../../slots/slot.js';
import { type ApplySteps, awaitRead } from '../apply-steps.js';
import type {
  Compare,
  Condition,
  KeyOperation,
  KeyValue,
  OmittedResult,
  Operation,
  OperationResult,
  RejectionReason,
  Transaction,
  WriteOperation,
  WriteResult,
} from '../command.js';
import { LeaseApplier } from '../leases/lease-applier.js';
import { decodeLease } from '../leases/lease-codec.js';
import { countValueBytes, resultBytesMax } from '../sessions/sessions.js';
import type { StoredValue } from '../codecs/value-codec.js';
import { refused } from './write-slot.js';
import type { WriteStore } from '../state/write-store.js';
import { readStringLength } from '../../values/string/chunk-codec.js';

type ResultOrRejection =
  OperationResult | { readonly kind: 'refused'; readonly refusal: RejectionReason };

/** Reserves space for a value in the reply to a write. Returns false if the value does not fit. */
export type ReserveBytes = (bytes: number) => boolean;

/** A negative counter starts with this ASCII code. */
const minusSign = 0x2d;
/** The ASCII codes of the digits start here. */
const zeroDigit = 0x30;

/** Evaluates a write. For a single operation, the caller has already yielded its key. */
export function* evaluateWrite(
  store: WriteStore,
  operation: WriteOperation | Transaction,
  reserveBytes: ReserveBytes,
): ApplySteps<WriteResult> {
  if (operation.kind === 'transaction')
    return yield* evaluateTransaction(store, operation, reserveBytes);
  if (operation.kind === 'revoke') return yield* new LeaseApplier(store).revoke(operation);
  if (operation.kind !== 'put' || operation.lease === undefined)
    return evaluateOperation(store, operation);
  const refusal = yield* findRejection(store, [operation]);
  if (refusal !== undefined) return refused(refusal);
  yield operation.key;
  const result = put(store, operation);
  yield* attachIfApplied(store, operation, result);
  return result;
}

/** Evaluates an operation that needs only the record of its own key. */
export function evaluateOperation(store: WriteStore, operation: WriteOperation): WriteResult {
  if (operation.kind === 'grant') return new LeaseApplier(store).grant(operation);
  if (operation.kind === 'renew') return new LeaseApplier(store).renew(operation);
  if (operation.kind === 'revoke') throw new TypeError('a revoke is applied in steps');
  if (store.holdsLease(operation.key)) return refused('holdsLease');
  return applyToKey(store, operation);
}

function* attachIfApplied(
  store: WriteStore,
  { key, lease }: Extract<KeyOperation, { kind: 'put' }>,
  result: OperationResult,
): ApplySteps<void> {
  if (lease === undefined || result.kind !== 'put' || !result.applied) return;
  yield* new LeaseApplier(store).attach(lease, key);
}

export function* evaluateTransaction(
  store: WriteStore,
  { compare, then, else: otherwise }: Transaction,
  reserveBytes: ReserveBytes,
): ApplySteps<WriteResult> {
  const succeeded = yield* evaluateCompares(store, compare);
  const operations = succeeded ? then : otherwise;
  // A transaction is atomic, so check for rejections before the first write.
  const refusal = yield* findRejection(store, operations);
  if (refusal !== undefined) return refused(refusal);
  const results: OperationResult[] = [];
  let valueBytes = 0;
  for (const operation of operations) {
    yield operation.key;
    const result =
      operation.kind === 'get' ? get(store, operation.key) : applyToKey(store, operation);
    if (result.kind === 'refused')
      throw new Error(`transaction: ${result.refusal} was not foreseen`);
    if (operation.kind === 'put' && operation.lease !== undefined)
      yield* attachIfApplied(store, operation, result);
    valueBytes += countValueBytes(result);
    // The session record stores small results in full, even if no client waits for them.
    results.push(valueBytes > resultBytesMax ? omitIfOverBudget(result, reserveBytes) : result);
  }
  const firstKey = (compare[0] ?? then[0] ?? otherwise[0])?.key ?? noKey;
  return { kind: 'transaction', succeeded, results, revision: store.getRevision(firstKey) };
}

/**
 * Checks whether any operation would be rejected, without writing. Several increments of one key
 * add up.
 */
function* findRejection(
  store: WriteStore,
  operations: readonly Operation[],
): ApplySteps<RejectionReason | undefined> {
  const hasCounters = operations.some(({ kind }) => kind === 'increment');
  /**
   * Holds the value that each key would have after the transaction's earlier operations. A deleted
   * key has 0, because an increment treats a missing key as 0.
   */
  const pending = new Map<string, CounterValue | number>();
  let counters: ReadonlySet<string> | undefined;
  const mayRepeatCounter = hasCounters && !haveDistinctSlots(store, operations);
  for (const operation of operations) {
    if (operation.kind === 'get') continue;
    yield operation.key;
    if (store.holdsLease(operation.key)) return 'holdsLease';
    if (!mayRepeatCounter) {
      if (operation.kind !== 'increment') continue;
      const sum = addToCounter(store, store.read(operation.key), operation.delta);
      if (typeof sum !== 'number') return sum;
      continue;
    }
    const name = toMapKey(operation.key);
    if (operation.kind === 'increment') {
      const sum = addToCounter(
        store,
        pending.get(name) ?? store.read(operation.key),
        operation.delta,
      );
      if (typeof sum !== 'number') return sum;
      pending.set(name, sum);
    } else if (operation.condition.kind === 'none')
      pending.set(name, operation.kind === 'put' ? { bytes: operation.value } : 0);
    else {
      counters ??= listCounters(operations);
      // This check cannot predict a counter that is also written conditionally, so reject.
      if (counters.has(name)) return 'notInteger';
    }
  }
  return yield* new LeaseApplier(store).findRejection(operations);
}

/** A cheap check that no key repeats: if all hash slots differ, then so do all keys. */
function haveDistinctSlots(store: WriteStore, operations: readonly Operation[]): boolean {
  return new Set(operations.map(({ key }) => store.findSlot(key))).size === operations.length;
}

function listCounters(operations: readonly Operation[]): ReadonlySet<string> {
  return new Set(
    operations.filter(({ kind }) => kind === 'increment').map(({ key }) => toMapKey(key)),
  );
}

function* evaluateCompares(store: WriteStore, compares: readonly Compare[]): ApplySteps<boolean> {
  for (const compare of compares) {
    yield compare.key;
    const value = store.read(compare.key);
    if (compare.kind === 'value' && value?.type === 'string') {
      if (readStringLength(value.bytes) !== compare.value.length) return false;
      const joined = yield* awaitRead(store.joinString(compare.key, value.bytes));
      if (Buffer.compare(joined, compare.value) !== 0) return false;
    } else if (!evaluateCompare(value, compare)) return false;
  }
  return true;
}

function evaluateCompare(value: StoredValue | undefined, compare: Compare): boolean {
  switch (compare.kind) {
    case 'exists':
      return (value !== undefined) === compare.exists;
    case 'revision':
      return (value === undefined ? 0 : getVisibleRevision(value)) === compare.revision;
    case 'value':
      return (
        value !== undefined &&
        value.type === undefined &&
        Buffer.compare(value.bytes, compare.value) === 0
      );
  }
}

function get(store: WriteStore, key: Uint8Array): OperationResult {
  const value = store.read(key);
  return { kind: 'get', kv: value === undefined ? undefined : toKeyValue(key, value) };
}

function applyToKey(store: WriteStore, operation: KeyOperation): ResultOrRejection {
  switch (operation.kind) {
    case 'put':
      return put(store, operation);
    case 'delete':
      return remove(store, operation);
    case 'increment':
      return increment(store, operation);
  }
}

function put(
  store: WriteStore,
  operation: Extract<WriteOperation, { kind: 'put' }>,
): OperationResult {
  const { key, value: bytes, ttlMs, condition, returnPrevious } = operation;
  const needsOld = returnPrevious || condition.kind !== 'none';
  const old = needsOld ? store.read(key) : undefined;
  const previous = old === undefined ? undefined : toKeyValue(key, old);
  if (!conditionHolds(condition, old)) {
    return { kind: 'put', applied: false, revision: old?.revision ?? 0, previous };
  }
  const revision = store.ensureChangeNumber(key);
  const ordinal = store.takeOrdinal();
  const kept = operation.keepsExpiry === true ? store.read(key) : undefined;
  const keptExpiryMs = kept?.expiresAtMs ?? 0;
  const isLeaseKept = kept?.lease !== undefined;
  const expiresAtMs = isLeaseKept ? 0 : keptExpiryMs || store.computeExpiry(key, ttlMs);
  const lease = kept?.lease ?? (store.namesLeases ? operation.lease : undefined);
  store.storeValue(key, { revision, ordinal, bytes, expiresAtMs, lease, isLeaseKept }, 'set');
  return {
    kind: 'put',
    applied: true,
    revision,
    previous: returnPrevious ? previous : undefined,
  };
}

function remove(
  store: WriteStore,
  operation: Extract<WriteOperation, { kind: 'delete' }>,
): OperationResult {
  const { key, condition, returnPrevious } = operation;
  const old = store.read(key);
  const existed = old !== undefined;
  const previous = existed ? toKeyValue(key, old) : undefined;
  if (!conditionHolds(condition, old)) {
    return { kind: 'delete', applied: false, existed, revision: old?.revision ?? 0, previous };
  }
  if (existed) {
    store.ensureChangeNumber(key);
    store.removeValue(key);
  }
  const revision = store.getChangeNumber(key);
  return {
    kind: 'delete',
    applied: true,
    existed,
    revision,
    previous: returnPrevious ? previous : undefined,
  };
}

function increment(
  store: WriteStore,
  operation: Extract<WriteOperation, { kind: 'increment' }>,
): ResultOrRejection {
  const { key, delta, ttlMs } = operation;
  const old = store.read(key);
  const sum = addToCounter(store, old, delta);
  if (typeof sum !== 'number') return refused(sum);
  const revision = store.ensureChangeNumber(key);
  const bytes = encodeAscii(String(sum));
  const ordinal = store.takeOrdinal();
  // An increment keeps the counter's existing expiry.
  const expiresAtMs = old?.expiresAtMs ?? store.computeExpiry(key, ttlMs);
  const lease = store.keepsLeases ? old?.lease : undefined;
  const isLeaseKept = lease !== undefined;
  store.storeValue(key, { revision, ordinal, bytes, expiresAtMs, lease, isLeaseKept }, 'incrby');
  return { kind: 'increment', value: sum, revision };
}

/**
 * Converts a stored value to its API form. A collection is returned as its type, without content.
 */
export function toKeyValue(key: Uint8Array, value: StoredValue): KeyValue {
  const { type, bytes, revision, expiresAtMs } = value;
  if (type === undefined) return { key, value: bytes, revision, expiresAtMs };
  if (type === 'string') return { key, value: noBytes, revision, expiresAtMs, unjoined: bytes };
  return { key, value: noBytes, revision: getVisibleRevision(value), expiresAtMs, type };
}

/** Clients see a lease with the revision of its grant, so that key and revision are its id. */
function getVisibleRevision(value: StoredValue): number {
  return value.type === 'lease' ? decodeLease(value).grant : value.revision;
}

/** Values up to this size are never omitted, because the error in their place is as large. */
const neverOmittedBytesMax = 250;

/** Returns the result, or a placeholder if its value exceeds the reply's byte budget. */
export function omitIfOverBudget<R extends WriteResult>(
  result: R,
  reserveBytes: ReserveBytes,
): R | OmittedResult {
  if (result.kind === 'transaction') return result;
  const bytes = countValueBytes(result);
  if (bytes <= neverOmittedBytesMax || reserveBytes(bytes)) return result;
  const wasApplied = 'applied' in result && result.applied;
  return {
    kind: 'leftOut',
    of: result.kind === 'get' ? 'read' : wasApplied ? 'applied' : 'notApplied',
  };
}

function conditionHolds(condition: Condition, old: StoredValue | undefined): boolean {
  switch (condition.kind) {
    case 'none':
      return true;
    case 'absent':
      return old === undefined;
    case 'revision':
      return (old?.revision ?? 0) === condition.revision;
  }
}

type CounterValue = Pick<StoredValue, 'type' | 'bytes'>;

/** Returns the counter plus `delta`, or the reason for rejection. A missing key counts as 0. */
function addToCounter(
  store: WriteStore,
  counter: CounterValue | number | undefined,
  delta: number,
): number | 'notInteger' | 'outOfRange' | 'wrongType' {
  if (typeof counter === 'object' && counter.type !== undefined)
    return counter.type === 'string' ? 'notInteger' : 'wrongType';
  const value = typeof counter === 'object' ? parseCounter(counter.bytes) : (counter ?? 0);
  if (!Number.isSafeInteger(value)) return 'notInteger';
  // Redis refuses `-0`. Log entries without the mark of level 9 have treated it as 0.
  if (store.keepsLeases && Object.is(value, -0)) return 'notInteger';
  const sum = value + delta;
  return Number.isSafeInteger(sum) ? sum : 'outOfRange';
}

/**
 * Parses a decimal integer without leading zeros, and returns NaN for anything else. The result is
 * exact if it is a safe integer. It reads the bytes directly, to avoid allocating a string.
 */
function parseCounter(bytes: Uint8Array): number {
  const start = bytes[0] === minusSign ? 1 : 0;
  const digits = bytes.length - start;
  if (digits < 1 || digits > 16 || (digits > 1 && bytes[start] === zeroDigit)) return Number.NaN;
  let value = 0;
  for (let at = start; at < bytes.length; at++) {
    const digit = (bytes[at] ?? 0) - zeroDigit;
    if (digit < 0 || digit > 9) return Number.NaN;
    value = value * 10 + digit;
  }
  return start === 0 ? value : -value;
}
