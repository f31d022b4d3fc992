/**
 * One batch of commands being applied: a pure function of the commands, the state before, and
 * nothing else (R41). Rejections are results; a throw is a bug and stops the node.
 */
import { KeyKind } from '../../../storage/index.js';
import type { ResultRoom } from '../../group/state-machine.js';
import { noKey, type Slot } from '../../slots/slot.js';
import { applyPinStep } from './apply-pin.js';
import { applyStep } from './apply-migration.js';
import type { Command, DecodedWrite, Due } from './command-codec.js';
import type { Effect, ElementEffect, Run } from './optimistic-commit.js';
import type {
  CommandResult,
  Compare,
  Condition,
  KeyValue,
  LeftOut,
  Operation,
  OperationResult,
  Refusal,
  RunResult,
  Transaction,
  WriteOperation,
  WriteResult,
} from './command.js';
import { birthBytes, encodeElement } from '../values/element-codec.js';
import { sessionDue } from './expiry-index.js';
import {
  fingerprint,
  forgottenResult,
  judgeSession,
  rememberResult,
  resultBytesMax,
  valueBytesOf,
  wholeResult,
} from './sessions.js';
import { isServing } from '../migration/slot-state.js';
import {
  birthOf,
  decodeSessionRecord,
  encodeSessionRecord,
  type StoredValue,
} from './value-codec.js';
import { nameOf } from '../values/packed.js';
import { birthsIn, StoredValues, type Births } from './stored-values.js';
import type { WorkingState } from './working-state.js';
import {
  keysOfWrite,
  refused,
  servedSlot,
  servedSlotOf,
  servedSlotOfKeys,
  slotOfWrite,
} from './write-slot.js';

/**
 * Work that names each key before it needs its value, with that of its session, and each element before it changes it.
 * What it named before may be gone by then.
 */
export type Steps<T> = Generator<Uint8Array | ElementEffect, T, void>;

/** Whether the caller of a write still has room for a value of so many bytes. */
type HasRoom = (bytes: number) => boolean;

const noBytes = new Uint8Array();
/** It has 16 bits. */
const ordinalMax = 65_535;
const integerPattern = /^-?(0|[1-9]\d{0,15})$/;

export class ApplyRun {
  private readonly state: WorkingState;
  private readonly values: StoredValues;

  constructor(state: WorkingState) {
    this.state = state;
    this.values = new StoredValues(state);
  }

  /** `room`: for the values that the results bring. */
  *apply(command: Command, room: ResultRoom): Steps<CommandResult> {
    // Log time never goes back, whatever a new leader's clock says (rule D22).
    this.state.logTimeMs = Math.max(this.state.logTimeMs, command.logTimeMs);
    const { logTimeMs } = this.state;
    switch (command.kind) {
      case 'writes': {
        const results: WriteResult[] = [];
        const hasRoom: HasRoom = (bytes) => room(results.length, bytes);
        for (const write of command.writes) {
          const { operation, session } = write;
          // The most frequent write has one step: generators of its own would take as long as the write.
          if (session === undefined && operation.kind !== 'transaction') {
            yield operation.key;
            results.push(fitting(this.operate(operation), hasRoom));
          } else results.push(yield* this.write(write, hasRoom));
        }
        return { logTimeMs, results };
      }
      case 'expire':
        for (const [n, due] of command.due.entries()) {
          // Steps let others take turns during a long command. The first record is always loaded.
          if (n > 0) yield due.key;
          this.expire(due);
        }
        return { logTimeMs, results: [] };
      case 'time':
      case 'hash':
        return { logTimeMs, results: [] };
      case 'journal':
        this.state.isNew = true;
        this.state.hasJournal = true;
        return { logTimeMs, results: [] };
      case 'found':
        // The first one decides, also when a leader that knew no better proposes it again (D30).
        this.state.founding ??= command.slots;
        return { logTimeMs, results: [] };
      case 'step':
        return { logTimeMs, results: [], differing: applyStep(this.state, command.step) };
      case 'pin':
        applyPinStep(this.state, command.step);
        return { logTimeMs, results: [] };
      case 'runs': {
        this.state.isNew = true;
        const runs: RunResult[] = [];
        for (const run of command.runs) runs.push(yield* this.run(run));
        return { logTimeMs, results: [], runs };
      }
    }
  }

  // ---- one write

  private operate(operation: WriteOperation): WriteResult {
    const { slot, refused } = servedSlot(this.state.slotOf(operation.key), this.state);
    return refused ?? new SlotWrite(this.values, slot).operate(operation);
  }

  private *write(write: DecodedWrite, hasRoom: HasRoom): Steps<WriteResult> {
    // Ownership is decided here, at apply, never by a cached map (R75). A routing refusal leaves no
    // session record: the client goes to the owner with the same session.
    const { slot, refused: misplaced } = servedSlotOf(write, this.state);
    const { session, operation } = write;
    const isAcrossPin = misplaced?.refusal === 'tooManySlots' && slotOfWrite(write) === slot;
    if (misplaced !== undefined && !isAcrossPin) return misplaced;
    // Without a key there is no slot, and it was refused.
    const [key = noKey] = keysOfWrite(operation);
    yield key;
    if (session === undefined)
      return (
        misplaced ??
        fitting(yield* new SlotWrite(this.values, slot).run(operation, hasRoom), hasRoom)
      );
    const stored = this.state.get(slot, KeyKind.session, session.clientId);
    const record = stored === undefined ? undefined : decodeSessionRecord(stored);
    const print = fingerprint(write.operationBytes);
    const verdict = judgeSession(record, session, print, this.state.logTimeMs);
    if (verdict.kind === 'refused') return refused(verdict.refusal);
    if (verdict.kind === 'repeated')
      return wholeResult(write.operation, verdict.result) ?? forgottenResult(verdict.result);
    // Not before its session was asked: it may have been applied before some of its keys were pinned.
    if (misplaced !== undefined) return misplaced;
    const slotWrite = new SlotWrite(this.values, slot);
    const result = yield* slotWrite.run(operation, hasRoom);
    yield key;
    const change = slotWrite.ensureChange();
    const remembered = rememberResult(record, session, print, { result, change });
    const { clientId } = session;
    this.state.put(slot, KeyKind.session, clientId, encodeSessionRecord(remembered));
    if (record === undefined) this.scheduleSession(slot, clientId, remembered.lastNotAfterMs);
    return fitting(result, hasRoom);
  }

  // ---- planned work

  private *run({ read, effects }: Run): Steps<RunResult> {
    const { slot, refused: misplaced } = servedSlotOfKeys(
      read.map(({ key }) => key),
      this.state,
    );
    if (misplaced !== undefined) {
      const { refusal } = misplaced;
      // Some of its keys were pinned since it was planned.
      return refusal === 'wrongShard' || refusal === 'moving' ? refusal : 'changed';
    }
    for (const { key, revision } of read) {
      yield key;
      if ((this.values.read(slot, key)?.revision ?? 0) !== revision) return 'changed';
    }
    if (effects.length === 0) return 'applied';
    const revision = this.state.nextChange(slot);
    const living = birthsIn(effects);
    for (const [n, effect] of effects.entries()) {
      if (effect.kind === 'put' || effect.kind === 'take') {
        yield effect;
        this.changeElement(slot, effect, revision);
        continue;
      }
      yield effect.key;
      this.carryOut(slot, effect, { revision, ordinal: Math.min(n, ordinalMax), living });
    }
    return 'applied';
  }

  private changeElement(slot: Slot, effect: ElementEffect, change: number): void {
    const { kind, key } = effect;
    if (kind === 'take') this.state.remove(slot, KeyKind.element, key);
    else this.state.put(slot, KeyKind.element, key, encodeElement({ ...effect, change }));
  }

  /** A key that only gets another expiry has changed, too: a migration tells the newer record by its revision (D20). */
  private carryOut(
    slot: Slot,
    effect: Exclude<Effect, ElementEffect>,
    { living, ...change }: Pick<StoredValue, 'revision' | 'ordinal'> & { readonly living: Births },
  ): void {
    const { key } = effect;
    if (effect.kind === 'remove') {
      this.values.removeValue(slot, key, living);
      return;
    }
    const { expiresAtMs } = effect;
    if (effect.kind === 'store') {
      const { type, isExpanded, value: bytes } = effect;
      this.values.storeValue(
        slot,
        key,
        { ...change, type, isExpanded, bytes, expiresAtMs },
        living,
      );
      return;
    }
    const old = this.values.read(slot, key);
    if (old !== undefined) this.values.storeValue(slot, key, { ...old, ...change, expiresAtMs });
  }

  // ---- expiry

  /** Judged again: a newer put, or a record with younger entries, stays (rule D22). */
  private expire(due: Due): void {
    const slot = due.slot as Slot;
    if (!isServing(this.state.slot(slot)) || due.dueMs > this.state.logTimeMs) return;
    if (due.kind === 'element') {
      this.removeDead(slot, KeyKind.element, due.key);
      return;
    }
    const isKey = due.kind === 'key';
    if (isKey && this.isBetween(slot, due.key)) return;
    this.state.unschedule(slot, due);
    if (isKey) this.expireKey(slot, due);
    else if (due.kind === 'session') this.expireSession(slot, due.key);
    else this.removeDead(slot, KeyKind.garbage, due.key);
  }

  /** An element of a collection that is gone, or behind its last one the note that there are some. */
  private removeDead(
    slot: Slot,
    kind: typeof KeyKind.element | typeof KeyKind.garbage,
    key: Uint8Array,
  ): void {
    if (this.state.get(slot, KeyKind.garbage, key.subarray(0, birthBytes)) === undefined) return;
    // A number without a change would hold up a migration: the target waits for what came with it.
    if (this.state.get(slot, kind, key) === undefined) return;
    this.state.nextChange(slot);
    this.state.remove(slot, kind, key);
  }

  /**
   * A collection is on its way between this slot and a pin, perhaps some of its elements ahead of it: it expires when
   * it is there, and leaves all of them in one place.
   */
  private isBetween(slot: Slot, key: Uint8Array): boolean {
    return (
      this.state.slotOf(key) !== slot && birthOf(this.values.readStored(slot, key)) !== undefined
    );
  }

  private expireKey(slot: Slot, due: Due): void {
    const value = this.values.readStored(slot, due.key);
    if (value?.revision !== due.revision || value.expiresAtMs !== due.dueMs) return;
    this.state.nextChange(slot);
    this.state.remove(slot, KeyKind.value, due.key);
    this.values.leaveElements(slot, value);
  }

  private expireSession(slot: Slot, clientId: Uint8Array): void {
    const stored = this.state.get(slot, KeyKind.session, clientId);
    if (stored === undefined) return;
    const { lastNotAfterMs } = decodeSessionRecord(stored);
    if (lastNotAfterMs >= this.state.logTimeMs) {
      this.scheduleSession(slot, clientId, lastNotAfterMs);
      return;
    }
    this.state.nextChange(slot);
    this.state.remove(slot, KeyKind.session, clientId);
  }

  private scheduleSession(slot: Slot, clientId: Uint8Array, lastNotAfterMs: number): void {
    this.state.schedule(slot, sessionDue(clientId, lastNotAfterMs));
  }
}

/** The operations of one write, which share one change number. */
class SlotWrite {
  private revision = 0;
  private ordinal = 0;
  private readonly values: StoredValues;
  private readonly slot: Slot;

  constructor(values: StoredValues, slot: Slot) {
    this.values = values;
    this.slot = slot;
  }

  /** Applies the write; the caller has already named the key of a single operation. */
  *run(operation: WriteOperation | Transaction, hasRoom: HasRoom): Steps<WriteResult> {
    return operation.kind === 'transaction'
      ? yield* this.transaction(operation, hasRoom)
      : this.operate(operation);
  }

  /** Taken at the first change: a write that changes nothing takes no number. */
  ensureChange(): number {
    if (this.revision === 0) this.revision = this.values.nextChange(this.slot);
    return this.revision;
  }

  private *transaction(
    { compare, then, else: otherwise }: Transaction,
    hasRoom: HasRoom,
  ): Steps<WriteResult> {
    const succeeded = yield* this.allHold(compare);
    const operations = succeeded ? then : otherwise;
    // All or nothing: what could be refused is refused before anything is written.
    const refusal = yield* this.refusalOf(operations);
    if (refusal !== undefined) return refused(refusal);
    const results: OperationResult[] = [];
    let valueBytes = 0;
    for (const operation of operations) {
      yield operation.key;
      const result = operation.kind === 'get' ? this.get(operation.key) : this.operate(operation);
      if (result.kind === 'refused')
        throw new Error(`transaction: ${result.refusal} was not foreseen`);
      valueBytes += valueBytesOf(result);
      // The session remembers small results in full, even if no client waits for them.
      results.push(valueBytes > resultBytesMax ? fitting(result, hasRoom) : result);
    }
    return { kind: 'transaction', succeeded, results, revision: this.revision };
  }

  /** Increments are the only operations that can be refused; several on one key add up. */
  private *refusalOf(operations: readonly Operation[]): Steps<Refusal | undefined> {
    const planned = new Map<string, CounterValue | undefined>();
    const counters = new Set(
      operations.filter(({ kind }) => kind === 'increment').map(({ key }) => nameOf(key)),
    );
    const valueOf = (key: Uint8Array): CounterValue | undefined =>
      planned.has(nameOf(key)) ? planned.get(nameOf(key)) : this.values.read(this.slot, key);
    for (const operation of operations) {
      if (operation.kind === 'get') continue;
      if (operation.kind === 'increment') {
        yield operation.key;
        const sum = add(valueOf(operation.key), operation.delta);
        if (typeof sum !== 'number') return sum;
        planned.set(nameOf(operation.key), { bytes: Buffer.from(String(sum)) });
      } else if (operation.condition.kind === 'none') {
        planned.set(
          nameOf(operation.key),
          operation.kind === 'put' ? { bytes: operation.value } : undefined,
        );
      } else if (counters.has(nameOf(operation.key))) {
        // Whether it is written depends on a condition that an increment of the same key would see.
        return 'notInteger';
      }
    }
    return undefined;
  }

  private *allHold(compares: readonly Compare[]): Steps<boolean> {
    for (const compare of compares) {
      yield compare.key;
      if (!this.holds(compare)) return false;
    }
    return true;
  }

  private holds(compare: Compare): boolean {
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
    return { kind: 'get', kv: value === undefined ? undefined : keyValue(key, value) };
  }

  operate(
    operation: WriteOperation,
  ): OperationResult | { readonly kind: 'refused'; readonly refusal: Refusal } {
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
    const previous = old === undefined ? undefined : keyValue(key, old);
    if (!conditionHolds(condition, old)) {
      return { kind: 'put', applied: false, revision: old?.revision ?? 0, previous };
    }
    const revision = this.ensureChange();
    this.values.writeValue(this.slot, key, { revision, ordinal: this.ordinal++, bytes, ttlMs });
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
    const previous = existed ? keyValue(key, old) : undefined;
    if (!conditionHolds(condition, old)) {
      return { kind: 'delete', applied: false, existed, revision: old?.revision ?? 0, previous };
    }
    if (existed) {
      this.ensureChange();
      this.values.removeValue(this.slot, key);
    }
    const revision = this.values.currentChange(this.slot);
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
  ): OperationResult | { readonly kind: 'refused'; readonly refusal: Refusal } {
    const { key, delta, ttlMs } = operation;
    const old = this.values.read(this.slot, key);
    const sum = add(old, delta);
    if (typeof sum !== 'number') return refused(sum);
    const revision = this.ensureChange();
    const bytes = Buffer.from(String(sum));
    const ordinal = this.ordinal++;
    if (old === undefined) {
      this.values.writeValue(this.slot, key, { revision, ordinal, bytes, ttlMs });
    } else {
      // A counter keeps the expiry it was created with.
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

/** What callers see of a value: of a collection its type alone. */
export function keyValue(key: Uint8Array, value: StoredValue): KeyValue {
  const { type, bytes, revision, expiresAtMs } = value;
  if (type === undefined) return { key, value: bytes, revision, expiresAtMs };
  return { key, value: noBytes, revision, expiresAtMs, type };
}

/** An error takes as much in a reply: leaving out less saves nothing. */
const smallBytes = 250;

/** The result, or what stands for it where its value has no room. */
function fitting<R extends WriteResult>(result: R, hasRoom: HasRoom): R | LeftOut {
  if (result.kind === 'transaction') return result;
  const bytes = valueBytesOf(result);
  if (bytes <= smallBytes || hasRoom(bytes)) return result;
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

/** The counter's next value, or why there is none. No value counts as 0. */
function add(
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
