/** Validates and applies one part: what a round has read from a slot, and what it writes there. */
import { KeyKind } from '../../../../storage/index.js';
import { toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { RecordKind } from '../../migration/change-index.js';
import { isServing } from '../../migration/slot-state.js';
import { applyElementMutation, applyKeyMutation } from '../commands/apply-mutation.js';
import type { ApplySteps, RecordStep } from '../apply-steps.js';
import { decodeLease } from '../leases/lease-codec.js';
import { isElementMutation, type Mutation } from '../commands/optimistic-commit.js';
import { isSettled, storeReceipt } from '../sessions/receipts.js';
import { decodeResult } from '../codecs/result-codec.js';
import { classifyWrite, rememberResult } from '../sessions/sessions.js';
import { storeSessionRecord } from '../sessions/stored-sessions.js';
import { isExpired, isTransient, listCollectionIds, StoredValues } from '../state/stored-values.js';
import type { SessionRecord, StoredValue } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';
import {
  listMutations,
  listWrittenKeys,
  type Part,
  type PartChange,
  type SessionResult,
} from './part.js';
import type { Piece } from './stage.js';

interface RecordName {
  readonly kind: RecordKind;
  readonly key: Uint8Array;
}

/** Lists the records that `isPartValid` reads. */
export function listReadRecords(part: Part): readonly RecordName[] {
  const records = listSessionRecords(part);
  for (const { key } of part.readSet) records.push({ kind: KeyKind.value, key });
  return records;
}

/** Lists the records that `applyPart` replaces. */
export function listWrittenRecords(part: Part): readonly RecordName[] {
  const records = listSessionRecords(part);
  for (const mutation of listMutations([part])) records.push(nameRecord(mutation));
  return records;
}

/** Lists the records that `areRequestsNew` reads. */
function listSessionRecords({ changes }: Part): RecordName[] {
  const ids: Uint8Array[] = [];
  for (const { receipts = [], sessionResult } of changes) {
    for (const { sessionId } of receipts) ids.push(sessionId);
    if (sessionResult !== undefined) ids.push(sessionResult.session.clientId);
  }
  return ids.map((key) => ({ kind: KeyKind.session, key }));
}

function nameRecord(mutation: Mutation): RecordName {
  return { kind: isElementMutation(mutation) ? KeyKind.element : KeyKind.value, key: mutation.key };
}

function load(state: WorkingState, slot: Slot, { kind, key }: RecordName): RecordStep {
  return { kind: 'record', id: { slot, instance: state.slot(slot).instance, kind, key } };
}

/** Returns whether the slot is served here, is unlocked, and is as the round has read it. */
export function* isPartValid(state: WorkingState, part: Part): ApplySteps<boolean> {
  const { slot, readSet } = part;
  if (!isServing(state.slot(slot))) return false;
  if (state.locks.has(slot)) return false;
  if (state.slot(slot).change !== part.change) return false;
  // A key that belongs to a pin is not served by its hash slot, even while its record is there.
  const keys = [...readSet.map(({ key }) => key), ...listWrittenKeys([part])];
  if (keys.some((key) => state.findSlot(key) !== slot)) return false;
  const values = new StoredValues(state);
  for (const { key, revision } of readSet) {
    yield load(state, slot, { kind: KeyKind.value, key });
    if ((values.read(slot, key)?.revision ?? 0) !== revision) return false;
  }
  return yield* areRequestsNew(state, part);
}

/** Returns whether each request with a session occurs once in the part, and was not applied before. */
export function* areRequestsNew(state: WorkingState, { slot, changes }: Part): ApplySteps<boolean> {
  const requests: string[] = [];
  for (const { receipts = [], sessionResult } of changes) {
    for (const receipt of receipts) {
      yield load(state, slot, { kind: KeyKind.session, key: receipt.sessionId });
      if (isSettled(state, slot, receipt)) return false;
      requests.push(`${receipt.sequence} ${toMapKey(receipt.sessionId)}`);
    }
    if (sessionResult === undefined) continue;
    const { session, fingerprint } = sessionResult;
    const record = yield* readSession(state, slot, session.clientId);
    if (classifyWrite(record, session, fingerprint, state.logTimeMs).kind !== 'new') return false;
    requests.push(`${session.sequence} ${toMapKey(session.clientId)}`);
  }
  return requests.length < 2 || new Set(requests).size === requests.length;
}

function* readSession(
  state: WorkingState,
  slot: Slot,
  clientId: Uint8Array,
): ApplySteps<SessionRecord | undefined> {
  yield load(state, slot, { kind: KeyKind.session, key: clientId });
  return state.getSession(slot, clientId);
}

/**
 * The values of a slot as the part's round saw them: nothing expires after the validation. For
 * example, a PERSIST takes effect even if its key's TTL runs out before the finish, and watchers
 * see no expiry.
 */
class ValidatedValues extends StoredValues {
  private readonly change: number;
  private readonly validatedAtMs: number;

  constructor(state: WorkingState, { change }: Part, validatedAtMs: number) {
    super(state);
    this.change = change;
    this.validatedAtMs = validatedAtMs;
  }

  protected override hasExpired(value: StoredValue): boolean {
    const isFromThisPart = value.revision > this.change;
    return !isFromThisPart && isExpired(value, this.validatedAtMs);
  }
}

/** Applies a part that was valid at the log time `validatedAtMs`. For `keptCollections`, see `Piece`. */
export function* applyPart(
  state: WorkingState,
  part: Part,
  validatedAtMs: number,
  keptCollections: readonly Uint8Array[] = [],
): ApplySteps<void> {
  const { slot } = part;
  const values = new ValidatedValues(state, part, validatedAtMs);
  for (const { writeSet, receipts = [], sessionResult } of part.changes) {
    const revision = state.nextChange(slot);
    for (const receipt of receipts) {
      yield load(state, slot, { kind: KeyKind.session, key: receipt.sessionId });
      storeReceipt(state, slot, receipt, revision);
    }
    if (sessionResult !== undefined) yield* storeSessionResult(state, slot, sessionResult);
    yield* applyWriteSet(state, values, slot, { writeSet, keptCollections });
  }
}

function* storeSessionResult(
  state: WorkingState,
  slot: Slot,
  { session, fingerprint, result, isKeptWhole = false }: SessionResult,
): ApplySteps<void> {
  const { clientId } = session;
  const old = yield* readSession(state, slot, clientId);
  const { change } = state.slot(slot);
  const record = rememberResult(old, session, fingerprint, {
    result: decodeResult(result),
    change,
    isKeptWhole,
  });
  storeSessionRecord(state, slot, clientId, { record, isNew: old === undefined });
}

function* applyWriteSet(
  state: WorkingState,
  values: StoredValues,
  slot: Slot,
  { writeSet, keptCollections }: Pick<PartChange, 'writeSet'> & Pick<Piece, 'keptCollections'>,
): ApplySteps<void> {
  const revision = state.slot(slot).change;
  const liveCollections = listCollectionIds(writeSet);
  for (const id of keptCollections) liveCollections.add(toMapKey(id));
  for (const [n, mutation] of writeSet.entries()) {
    const record = nameRecord(mutation);
    yield load(state, slot, record);
    // A migration waits for a record of every change number, even if a change only removes absent keys.
    if (n === 0) state.recordInChangeIndex(slot, record.kind, record.key);
    if (isElementMutation(mutation)) {
      applyElementMutation(state, slot, mutation, revision);
      continue;
    }
    const { key, ordinal = n, cause = isTransient(writeSet, n) ? 'transient' : 'job' } = mutation;
    const heldLease = values.holdsLease(slot, key);
    applyKeyMutation(values, slot, mutation, { revision, ordinal, liveCollections, cause });
    const value = values.holdsLease(slot, key) ? values.read(slot, key) : undefined;
    if (heldLease || value !== undefined)
      state.leaseChanges.push({ slot, key, lease: value && decodeLease(value) });
  }
}
