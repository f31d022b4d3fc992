/**
 * The transition function of a shard's replicated state machine. Its outcome depends only on the
 * commands and the previous state, so all replicas agree (R41). For example, a TTL counts from the
 * log time, not from a clock. A rejection is a result; an exception is a bug and stops the node.
 */
import { KeyKind } from '../../../storage/index.js';
import type { ResultBudget } from '../../group/state-machine.js';
import { noKey, type Slot } from '../../slots/slot.js';
import { applyPinStep } from './apply-pin.js';
import { applyMigrationStep } from './apply-migration.js';
import type { Command, DecodedWrite, DueRecord } from './command-codec.js';
import type { Mutation, ElementMutation, OptimisticCommit, Receipt } from './optimistic-commit.js';
import type {
  CommandResult,
  Compare,
  Condition,
  KeyValue,
  OmittedResult,
  Operation,
  OperationResult,
  RejectionReason,
  CommitResult,
  Transaction,
  WriteOperation,
  WriteResult,
} from './command.js';
import { collectionIdBytes, encodeElement } from '../values/element-codec.js';
import { buildSessionExpiry } from './expiry-index.js';
import { isSettled, storeReceipt } from './receipts.js';
import {
  computeFingerprint,
  summarizeLostResult,
  classifyWrite,
  rememberResult,
  resultBytesMax,
  countValueBytes,
  reconstructResult,
} from './sessions.js';
import { isServing } from '../migration/slot-state.js';
import {
  getCollectionId,
  decodeSessionRecord,
  encodeSessionRecord,
  type StoredValue,
} from './value-codec.js';
import { toMapKey } from '../values/packed.js';
import { listCollectionIds, StoredValues, type CollectionIds } from './stored-values.js';
import type { WorkingState } from './working-state.js';
import {
  listWriteKeys,
  refused,
  resolveSlot,
  resolveWriteSlot,
  resolveKeysSlot,
  findHashSlot,
} from './write-slot.js';

/**
 * A generator that yields each key, element mutation or receipt before using it, so that the caller can load
 * the records needed for it. For a key, these include the session record. Earlier records may be
 * evicted at each yield.
 */
export type ApplySteps<T> = Generator<ApplyStep, T, void>;
export type ApplyStep = Uint8Array | ElementMutation | Receipt;

/** Reserves space for a value in the reply to a write. Returns false if the value does not fit. */
type ReserveBytes = (bytes: number) => boolean;

const noBytes = new Uint8Array();
/** Ordinals are stored in 16 bits. */
const ordinalMax = 65_535;
const integerPattern = /^-?(0|[1-9]\d{0,15})$/;

export class CommandApplier {
  private readonly state: WorkingState;
  private readonly values: StoredValues;

  constructor(state: WorkingState) {
    this.state = state;
    this.values = new StoredValues(state);
  }

  /**
   * Applies one command. `reserveResult` limits the bytes of the values that its results return.
   */
  *apply(command: Command, reserveResult: ResultBudget): ApplySteps<CommandResult> {
    // Log time is monotonic, even if a new leader's clock is behind (rule D22).
    this.state.logTimeMs = Math.max(this.state.logTimeMs, command.logTimeMs);
    const { logTimeMs } = this.state;
    switch (command.kind) {
      case 'writes': {
        const results: WriteResult[] = [];
        const reserveBytes: ReserveBytes = (bytes) => reserveResult(results.length, bytes);
        for (const write of command.writes) {
          const { operation, session } = write;
          // Fast path for simple writes: a nested generator would cost as much as the write itself.
          if (session === undefined && operation.kind !== 'transaction') {
            yield operation.key;
            results.push(omitIfOverBudget(this.applyOperation(operation), reserveBytes));
          } else results.push(yield* this.applyWrite(write, reserveBytes));
        }
        return { logTimeMs, results };
      }
      case 'expire':
        for (const [n, due] of command.due.entries()) {
          // Yield between records, so that a long command cannot block the event loop. The first
          // record is already loaded.
          if (n > 0) yield due.key;
          this.removeIfExpired(due);
        }
        return { logTimeMs, results: [] };
      case 'time':
      case 'hash':
      case 'flush': // `ShardMachine` deletes the keys, because that takes engine calls.
        return { logTimeMs, results: [] };
      case 'journal':
        this.state.hasLevel4Records = true;
        this.state.hasJournal = true;
        return { logTimeMs, results: [] };
      case 'found':
        // Only the first bootstrap command counts, even if a later leader proposes it again (D30).
        this.state.initialSlots ??= command.slots;
        return { logTimeMs, results: [] };
      case 'step':
        return {
          logTimeMs,
          results: [],
          mismatchedSlots: applyMigrationStep(this.state, command.step),
        };
      case 'pin':
        applyPinStep(this.state, command.step);
        return { logTimeMs, results: [] };
      case 'runs': {
        this.state.hasLevel4Records = true;
        const runs: CommitResult[] = [];
        for (const commit of command.commits) runs.push(yield* this.applyCommit(commit));
        return { logTimeMs, results: [], commitResults: runs };
      }
    }
  }

  // ---- single writes

  private applyOperation(operation: WriteOperation): WriteResult {
    const { slot, rejection } = resolveSlot(this.state.findSlot(operation.key), this.state);
    return rejection ?? new SlotWriteApplier(this.values, slot).applyOperation(operation);
  }

  private *applyWrite(write: DecodedWrite, reserveBytes: ReserveBytes): ApplySteps<WriteResult> {
    // Ownership is checked at apply time, never against a cached map (R75). A routing rejection
    // writes no session record, so the client can retry at the owner with the same session.
    const { slot, rejection: routingRejection } = resolveWriteSlot(write, this.state);
    const { session, operation } = write;
    const isAcrossPin =
      routingRejection?.refusal === 'tooManySlots' && findHashSlot(write) === slot;
    if (routingRejection !== undefined && !isAcrossPin) return routingRejection;
    // A write without keys has no slot and was rejected above, so `noKey` is never used.
    const [key = noKey] = listWriteKeys(operation);
    yield key;
    if (session === undefined)
      return (
        routingRejection ??
        omitIfOverBudget(
          yield* new SlotWriteApplier(this.values, slot).applyWrite(operation, reserveBytes),
          reserveBytes,
        )
      );
    const stored = this.state.get(slot, KeyKind.session, session.clientId);
    const record = stored === undefined ? undefined : decodeSessionRecord(stored);
    const operationFingerprint = computeFingerprint(write.operationBytes);
    const verdict = classifyWrite(record, session, operationFingerprint, this.state.logTimeMs);
    if (verdict.kind === 'refused') return refused(verdict.refusal);
    if (verdict.kind === 'repeated')
      return (
        reconstructResult(write.operation, verdict.result) ?? summarizeLostResult(verdict.result)
      );
    // Reject only after the session check: this may be the retry of a write that was applied before
    // its keys were split across slots.
    if (routingRejection !== undefined) return routingRejection;
    const slotWrite = new SlotWriteApplier(this.values, slot);
    const result = yield* slotWrite.applyWrite(operation, reserveBytes);
    yield key;
    const change = slotWrite.ensureChangeNumber();
    const remembered = rememberResult(record, session, operationFingerprint, { result, change });
    const { clientId } = session;
    this.state.put(slot, KeyKind.session, clientId, encodeSessionRecord(remembered));
    if (record === undefined) this.scheduleSessionExpiry(slot, clientId, remembered.lastNotAfterMs);
    return omitIfOverBudget(result, reserveBytes);
  }

  // ---- optimistic commits

  private *applyCommit(commit: OptimisticCommit): ApplySteps<CommitResult> {
    const { readSet, writeSet, receipts = [] } = commit;
    const { slot, rejection: routingRejection } = resolveKeysSlot(
      readSet.map(({ key }) => key),
      this.state,
    );
    if (routingRejection !== undefined) {
      const { refusal } = routingRejection;
      // A cross-slot rejection means that some keys moved to their own slot (a pin) after the
      // leader executed the job, so treat it as a conflict.
      return refusal === 'wrongShard' || refusal === 'moving' ? refusal : 'changed';
    }
    for (const { key, revision } of readSet) {
      yield key;
      if ((this.values.read(slot, key)?.revision ?? 0) !== revision) return 'changed';
    }
    for (const receipt of receipts) {
      yield receipt;
      if (isSettled(this.state, slot, receipt)) return 'changed';
    }
    if (writeSet.length === 0 && receipts.length === 0) return 'applied';
    const revision = this.state.nextChange(slot);
    for (const receipt of receipts) {
      yield receipt;
      storeReceipt(this.state, slot, receipt, revision);
    }
    const liveCollections = listCollectionIds(writeSet);
    for (const [n, mutation] of writeSet.entries()) {
      if (mutation.kind === 'put' || mutation.kind === 'take') {
        yield mutation;
        this.applyElementMutation(slot, mutation, revision);
        continue;
      }
      yield mutation.key;
      this.applyKeyMutation(slot, mutation, {
        revision,
        ordinal: Math.min(n, ordinalMax),
        liveCollections,
      });
    }
    return 'applied';
  }

  private applyElementMutation(slot: Slot, mutation: ElementMutation, change: number): void {
    const { kind, key } = mutation;
    if (kind === 'take') this.state.remove(slot, KeyKind.element, key);
    else this.state.put(slot, KeyKind.element, key, encodeElement({ change, ...mutation }));
  }

  /**
   * Applies a mutation to a key. Even a change of only the expiry gets a new revision, because a
   * migration orders a record's versions by revision (D20).
   */
  private applyKeyMutation(
    slot: Slot,
    mutation: Exclude<Mutation, ElementMutation>,
    {
      liveCollections,
      ...change
    }: Pick<StoredValue, 'revision' | 'ordinal'> & { readonly liveCollections: CollectionIds },
  ): void {
    const { key } = mutation;
    if (mutation.kind === 'remove') {
      this.values.removeValue(slot, key, liveCollections);
      return;
    }
    const { expiresAtMs } = mutation;
    if (mutation.kind === 'store') {
      const { type, isExpanded, value: bytes } = mutation;
      this.values.storeValue(
        slot,
        key,
        { type, isExpanded, bytes, expiresAtMs, ...change },
        liveCollections,
      );
      return;
    }
    const old = this.values.read(slot, key);
    if (old !== undefined) this.values.storeValue(slot, key, { ...old, ...change, expiresAtMs });
  }

  /**
   * Removes a due record after rechecking it: an overwritten key or renewed session stays (D22).
   */
  private removeIfExpired(due: DueRecord): void {
    const slot = due.slot as Slot;
    if (!isServing(this.state.slot(slot)) || due.dueMs > this.state.logTimeMs) return;
    if (due.kind === 'element') {
      this.removeGarbage(slot, KeyKind.element, due.key);
      return;
    }
    const isKey = due.kind === 'key';
    if (isKey && this.isInPinTransfer(slot, due.key)) {
      // The sweep assumes that its records were removed, so it must be told to come back.
      this.state.dueTimes.lowerTo(slot, due.dueMs);
      return;
    }
    this.state.unscheduleExpiry(slot, due);
    if (isKey) this.expireKey(slot, due);
    else if (due.kind === 'session') this.expireSession(slot, due.key);
    else this.removeGarbage(slot, KeyKind.garbage, due.key);
  }

  /** Removes an element of a deleted collection, or its garbage marker after the last element. */
  private removeGarbage(
    slot: Slot,
    kind: typeof KeyKind.element | typeof KeyKind.garbage,
    key: Uint8Array,
  ): void {
    if (this.state.get(slot, KeyKind.garbage, key.subarray(0, collectionIdBytes)) === undefined)
      return;
    // Allocate no change number if there is nothing to remove. A migration's target expects a
    // record for every change number, and would stall.
    if (this.state.get(slot, kind, key) === undefined) return;
    this.state.nextChange(slot);
    this.state.remove(slot, kind, key);
  }

  /**
   * Returns whether `key` is a large collection that is moving between this slot and a pin (a slot
   * split off for hot keys). Its elements may be in both slots, so its expiry waits until the move
   * is complete.
   */
  private isInPinTransfer(slot: Slot, key: Uint8Array): boolean {
    return (
      this.state.findSlot(key) !== slot &&
      getCollectionId(this.values.readIncludingExpired(slot, key)) !== undefined
    );
  }

  private expireKey(slot: Slot, due: DueRecord): void {
    const value = this.values.readIncludingExpired(slot, due.key);
    if (value?.revision !== due.revision || value.expiresAtMs !== due.dueMs) return;
    this.state.nextChange(slot);
    this.state.remove(slot, KeyKind.value, due.key);
    this.values.markElementsAsGarbage(slot, due.key, value);
  }

  private expireSession(slot: Slot, clientId: Uint8Array): void {
    const stored = this.state.get(slot, KeyKind.session, clientId);
    if (stored === undefined) return;
    const { lastNotAfterMs } = decodeSessionRecord(stored);
    if (lastNotAfterMs >= this.state.logTimeMs) {
      this.scheduleSessionExpiry(slot, clientId, lastNotAfterMs);
      return;
    }
    this.state.nextChange(slot);
    this.state.remove(slot, KeyKind.session, clientId);
  }

  private scheduleSessionExpiry(slot: Slot, clientId: Uint8Array, lastNotAfterMs: number): void {
    this.state.scheduleExpiry(slot, buildSessionExpiry(clientId, lastNotAfterMs));
  }
}

/** Applies the operations of one write, which share one change number. */
class SlotWriteApplier {
  private revision = 0;
  private nextOrdinal = 0;
  private readonly values: StoredValues;
  private readonly slot: Slot;

  constructor(values: StoredValues, slot: Slot) {
    this.values = values;
    this.slot = slot;
  }

  /** Applies the write. For a single operation, the caller has already yielded its key. */
  *applyWrite(
    operation: WriteOperation | Transaction,
    reserveBytes: ReserveBytes,
  ): ApplySteps<WriteResult> {
    return operation.kind === 'transaction'
      ? yield* this.applyTransaction(operation, reserveBytes)
      : this.applyOperation(operation);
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
        operation.kind === 'get' ? this.get(operation.key) : this.applyOperation(operation);
      if (result.kind === 'refused')
        throw new Error(`transaction: ${result.refusal} was not foreseen`);
      valueBytes += countValueBytes(result);
      // The session record stores small results in full, even if no client waits for them.
      results.push(valueBytes > resultBytesMax ? omitIfOverBudget(result, reserveBytes) : result);
    }
    return { kind: 'transaction', succeeded, results, revision: this.revision };
  }

  /**
   * Checks whether any operation would be rejected, without writing. Only increments can be
   * rejected, and several increments of one key add up.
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
      if (operation.kind === 'increment') {
        yield operation.key;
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
    return undefined;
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
        return (value?.revision ?? 0) === compare.revision;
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

  applyOperation(
    operation: WriteOperation,
  ): OperationResult | { readonly kind: 'refused'; readonly refusal: RejectionReason } {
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
    this.values.writeValue(this.slot, key, { revision, ordinal: this.nextOrdinal++, bytes, ttlMs });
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
      this.values.removeValue(this.slot, key);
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

  private increment(
    operation: Extract<WriteOperation, { kind: 'increment' }>,
  ): OperationResult | { readonly kind: 'refused'; readonly refusal: RejectionReason } {
    const { key, delta, ttlMs } = operation;
    const old = this.values.read(this.slot, key);
    const sum = addToCounter(old, delta);
    if (typeof sum !== 'number') return refused(sum);
    const revision = this.ensureChangeNumber();
    const bytes = Buffer.from(String(sum));
    const ordinal = this.nextOrdinal++;
    if (old === undefined) {
      this.values.writeValue(this.slot, key, { revision, ordinal, bytes, ttlMs });
    } else {
      // An increment keeps the counter's existing expiry.
      this.values.storeValue(this.slot, key, {
        revision,
        ordinal,
        bytes,
        expiresAtMs: old.expiresAtMs,
      });
    }
    return { kind: 'increment', value: sum, revision };
  }
}

/**
 * Converts a stored value to its API form. A collection is returned as its type, without content.
 */
export function toKeyValue(key: Uint8Array, value: StoredValue): KeyValue {
  const { type, bytes, revision, expiresAtMs } = value;
  if (type === undefined) return { key, value: bytes, revision, expiresAtMs };
  return { key, value: noBytes, revision, expiresAtMs, type };
}

/** Values up to this size are never omitted, because the error in their place is as large. */
const neverOmittedBytesMax = 250;

/** Returns the result, or a placeholder if its value exceeds the reply's byte budget. */
function omitIfOverBudget<R extends WriteResult>(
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
