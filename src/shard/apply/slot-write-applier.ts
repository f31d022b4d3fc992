/** Applies a direct write to its slot: a put, delete, increment, transaction or lease operation. */
import type { Slot } from '../../slots/slot.js';
import { toMapKey } from '../values/packed.js';
import type { ApplySteps } from './apply-steps.js';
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
} from './command.js';
import { LeaseApplier } from './leases/lease-applier.js';
import { decodeLease } from './leases/lease-codec.js';
import { countValueBytes, resultBytesMax } from './sessions.js';
import type { StoredValues } from './stored-values.js';
import type { StoredValue } from './value-codec.js';
import type { WorkingState } from './working-state.js';
import { refused } from './write-slot.js';

type ResultOrRejection =
  OperationResult | { readonly kind: 'refused'; readonly refusal: RejectionReason };

/** Reserves space for a value in the reply to a write. Returns false if the value does not fit. */
export type ReserveBytes = (bytes: number) => boolean;

const noBytes = new Uint8Array();
const integerPattern = /^-?(0|[1-9]\d{0,15})$/;

/** Applies the operations of one write, which share one change number. */
export class SlotWriteApplier {
  private revision = 0;
  private nextOrdinal = 0;
  private readonly state: WorkingState;
  private readonly values: StoredValues;
  private readonly slot: Slot;

  constructor(state: WorkingState, values: StoredValues, slot: Slot) {
    this.state = state;
    this.values = values;
    this.slot = slot;
  }

  /** Applies the write. For a single operation, the caller has already yielded its key. */
  *applyWrite(
    operation: WriteOperation | Transaction,
    reserveBytes: ReserveBytes,
  ): ApplySteps<WriteResult> {
    if (operation.kind === 'transaction')
      return yield* this.applyTransaction(operation, reserveBytes);
    if (operation.kind === 'revoke') return yield* this.leases.revoke(operation);
    if (operation.kind !== 'put' || operation.lease === undefined)
      return this.applyOperation(operation);
    const refusal = yield* this.findRejection([operation]);
    if (refusal !== undefined) return refused(refusal);
    yield operation.key;
    const result = this.put(operation);
    yield* this.attachIfApplied(operation, result);
    return result;
  }

  /** Applies an operation that needs no record but that of its key. */
  applyOperation(operation: WriteOperation): WriteResult {
    if (operation.kind === 'grant') return this.leases.grant(operation);
    if (operation.kind === 'renew') return this.leases.renew(operation);
    if (operation.kind === 'revoke') throw new TypeError('a revoke is applied in steps');
    if (this.values.holdsLease(this.slot, operation.key)) return refused('holdsLease');
    return this.applyToKey(operation);
  }

  private get leases(): LeaseApplier {
    const { state, values, slot } = this;
    const ensureChangeNumber = (): number => this.ensureChangeNumber();
    return new LeaseApplier({ state, values, slot, ensureChangeNumber });
  }

  /** Called right after a put, whose ordinal is therefore the latest. */
  private *attachIfApplied(
    { key, lease }: Extract<KeyOperation, { kind: 'put' }>,
    result: OperationResult,
  ): ApplySteps<void> {
    if (lease === undefined || result.kind !== 'put' || !result.applied) return;
    const member = { key, revision: this.revision, ordinal: this.nextOrdinal - 1 };
    yield* this.leases.attach(lease, member);
  }

  /** Returns the write's change number, allocated on first use so that a no-op consumes none. */
  ensureChangeNumber(): number {
    if (this.revision === 0) this.revision = this.values.allocateChangeNumber(this.slot);
    return this.revision;
  }

  private *applyTransaction(
    { compare, then, else: otherwise }: Transaction,
    reserveBytes: ReserveBytes,
  ): ApplySteps<WriteResult> {
    const succeeded = yield* this.evaluateCompares(compare);
    const operations = succeeded ? then : otherwise;
    // A transaction is atomic, so check for rejections before the first write.
    const refusal = yield* this.findRejection(operations);
    if (refusal !== undefined) return refused(refusal);
    const results: OperationResult[] = [];
    let valueBytes = 0;
    for (const operation of operations) {
      yield operation.key;
      const result =
        operation.kind === 'get' ? this.get(operation.key) : this.applyToKey(operation);
      if (result.kind === 'refused')
        throw new Error(`transaction: ${result.refusal} was not foreseen`);
      if (operation.kind === 'put') yield* this.attachIfApplied(operation, result);
      valueBytes += countValueBytes(result);
      // The session record stores small results in full, even if no client waits for them.
      results.push(valueBytes > resultBytesMax ? omitIfOverBudget(result, reserveBytes) : result);
    }
    return { kind: 'transaction', succeeded, results, revision: this.revision };
  }

  /**
   * Checks whether any operation would be rejected, without writing. Several increments of one key
   * add up.
   */
  private *findRejection(
    operations: readonly Operation[],
  ): ApplySteps<RejectionReason | undefined> {
    const pendingValues = new Map<string, CounterValue | undefined>();
    const counters = new Set(
      operations.filter(({ kind }) => kind === 'increment').map(({ key }) => toMapKey(key)),
    );
    const readCounter = (key: Uint8Array): CounterValue | undefined =>
      pendingValues.has(toMapKey(key))
        ? pendingValues.get(toMapKey(key))
        : this.values.read(this.slot, key);
    for (const operation of operations) {
      if (operation.kind === 'get') continue;
      yield operation.key;
      if (this.values.holdsLease(this.slot, operation.key)) return 'holdsLease';
      if (operation.kind === 'increment') {
        const sum = addToCounter(readCounter(operation.key), operation.delta);
        if (typeof sum !== 'number') return sum;
        pendingValues.set(toMapKey(operation.key), { bytes: Buffer.from(String(sum)) });
      } else if (operation.condition.kind === 'none') {
        pendingValues.set(
          toMapKey(operation.key),
          operation.kind === 'put' ? { bytes: operation.value } : undefined,
        );
      } else if (counters.has(toMapKey(operation.key))) {
        // This check cannot predict a counter that is also written conditionally, so reject.
        return 'notInteger';
      }
    }
    return yield* this.leases.findRejection(operations);
  }

  private *evaluateCompares(compares: readonly Compare[]): ApplySteps<boolean> {
    for (const compare of compares) {
      yield compare.key;
      if (!this.evaluateCompare(compare)) return false;
    }
    return true;
  }

  private evaluateCompare(compare: Compare): boolean {
    const value = this.values.read(this.slot, compare.key);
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

  private get(key: Uint8Array): OperationResult {
    const value = this.values.read(this.slot, key);
    return { kind: 'get', kv: value === undefined ? undefined : toKeyValue(key, value) };
  }

  private applyToKey(operation: KeyOperation): ResultOrRejection {
    switch (operation.kind) {
      case 'put':
        return this.put(operation);
      case 'delete':
        return this.delete(operation);
      case 'increment':
        return this.increment(operation);
    }
  }

  private put(operation: Extract<WriteOperation, { kind: 'put' }>): OperationResult {
    const { key, value: bytes, ttlMs, condition, returnPrevious } = operation;
    const needsOld = returnPrevious || condition.kind !== 'none';
    const old = needsOld ? this.values.read(this.slot, key) : undefined;
    const previous = old === undefined ? undefined : toKeyValue(key, old);
    if (!conditionHolds(condition, old)) {
      return { kind: 'put', applied: false, revision: old?.revision ?? 0, previous };
    }
    const revision = this.ensureChangeNumber();
    const ordinal = this.nextOrdinal++;
    const expiresAtMs = this.values.computeExpiry(ttlMs);
    this.values.storeValue(this.slot, key, { revision, ordinal, bytes, expiresAtMs }, 'set');
    return {
      kind: 'put',
      applied: true,
      revision,
      previous: returnPrevious ? previous : undefined,
    };
  }

  private delete(operation: Extract<WriteOperation, { kind: 'delete' }>): OperationResult {
    const { key, condition, returnPrevious } = operation;
    const old = this.values.read(this.slot, key);
    const existed = old !== undefined;
    const previous = existed ? toKeyValue(key, old) : undefined;
    if (!conditionHolds(condition, old)) {
      return { kind: 'delete', applied: false, existed, revision: old?.revision ?? 0, previous };
    }
    if (existed) {
      this.ensureChangeNumber();
      this.values.removeValue(this.slot, key, 'del');
    }
    const revision = this.values.getChangeNumber(this.slot);
    return {
      kind: 'delete',
      applied: true,
      existed,
      revision,
      previous: returnPrevious ? previous : undefined,
    };
  }

  private increment(operation: Extract<WriteOperation, { kind: 'increment' }>): ResultOrRejection {
    const { key, delta, ttlMs } = operation;
    const old = this.values.read(this.slot, key);
    const sum = addToCounter(old, delta);
    if (typeof sum !== 'number') return refused(sum);
    const revision = this.ensureChangeNumber();
    const bytes = Buffer.from(String(sum));
    const ordinal = this.nextOrdinal++;
    // An increment keeps the counter's existing expiry.
    const expiresAtMs = old?.expiresAtMs ?? this.values.computeExpiry(ttlMs);
    this.values.storeValue(this.slot, key, { revision, ordinal, bytes, expiresAtMs }, 'incrby');
    return { kind: 'increment', value: sum, revision };
  }
}

/**
 * Converts a stored value to its API form. A collection is returned as its type, without content.
 */
export function toKeyValue(key: Uint8Array, value: StoredValue): KeyValue {
  const { type, bytes, revision, expiresAtMs } = value;
  if (type === undefined) return { key, value: bytes, revision, expiresAtMs };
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
  counter: CounterValue | undefined,
  delta: number,
): number | 'notInteger' | 'outOfRange' | 'wrongType' {
  if (counter?.type !== undefined) return 'wrongType';
  const bytes = counter?.bytes;
  const text =
    bytes === undefined
      ? '0'
      : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');
  const value = integerPattern.test(text) ? Number(text) : Number.NaN;
  if (!Number.isSafeInteger(value)) return 'notInteger';
  const sum = value + delta;
  return Number.isSafeInteger(sum) ? sum : 'outOfRange';
}
