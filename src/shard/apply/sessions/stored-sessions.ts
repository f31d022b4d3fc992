/**
 * Reads and writes the sessions of single-slot writes during apply. What the shard knows about a
 * client's writes to a slot is the union of the slot's session record and the session buffer.
 */
import { KeyKind } from '../../../../storage/index.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import { SlotOwnership, type SlotState } from '../../migration/slot-state.js';
import type { Command, DecodedWrite } from '../codecs/command-codec.js';
import type { Session, Write, WriteResult } from '../command.js';
import { buildSessionExpiry } from '../state/expiry-index.js';
import type { Overlay } from '../state/overlay.js';
import type { BufferedSession } from './session-buffer.js';
import {
  answerRetry,
  classifyWrite,
  computeFingerprint,
  hasRoomForResult,
  mergeSessions,
  rememberResult,
  type Fingerprint,
} from './sessions.js';
import type { SessionRecord } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';
import { isSingleKey, refused } from '../commands/write-slot.js';

/** One attempt of a write with a session, and what the shard knew about its client before it. */
export class SessionWrite {
  private readonly state: WorkingState;
  private readonly slot: Slot;
  private readonly write: Write;
  private readonly session: Session;
  private readonly fingerprint: Fingerprint;
  private readonly record: SessionRecord | undefined;
  private readonly buffered: BufferedSession | undefined;

  /** The slot's session record must be loaded. */
  constructor(state: WorkingState, slot: Slot, write: DecodedWrite, session: Session) {
    this.state = state;
    this.slot = slot;
    this.write = write;
    this.session = session;
    this.fingerprint = computeFingerprint(write.operationBytes);
    this.record = readRecord(state, slot, session.clientId);
    this.buffered = state.sessionBuffer.find(session.clientId);
  }

  /** Returns the answer to a retry or to a write that is too late, or undefined for a new write. */
  findAnswer(): WriteResult | undefined {
    const { record, buffered, session } = this;
    const known =
      buffered === undefined || session.sequence > buffered.highestSequence
        ? record
        : buffered.mergeForWrite(this.slot, record, session.sequence);
    const verdict = classifyWrite(known, session, this.fingerprint, this.state.logTimeMs);
    if (verdict.kind === 'refused') return refused(verdict.refusal);
    if (verdict.kind === 'repeated') return answerRetry(this.write.operation, verdict.result);
    return undefined;
  }

  /** Stores the result of a new write, whose change number is `change`. */
  remember(result: WriteResult, change: number): void {
    if (this.tryToBuffer(result)) return;
    const { state, slot, session, fingerprint, record } = this;
    const isKeptWhole =
      this.write.keepsLargeResult === true && hasRoomForResult(record, session, result);
    const remembered = rememberResult(record, session, fingerprint, {
      result,
      change,
      isKeptWhole,
    });
    storeSessionRecord(state, slot, session.clientId, {
      record: remembered,
      isNew: record === undefined,
    });
  }

  private tryToBuffer(result: WriteResult): boolean {
    const { state, slot, session, write } = this;
    // A transaction or lease write may be retried in a round, which in 0.6.0 reads only the slots' records.
    if (!isSingleKey(write.operation)) return false;
    if ('previous' in result && result.previous !== undefined) return false;
    if (!usesBuffer(state.slot(slot))) return false;
    const buffered =
      this.buffered ??
      (write.opensSessionBuffer === true ? state.sessionBuffer.open(session.clientId) : undefined);
    if (buffered === undefined) return false;
    state.hasLevel5Records = true;
    const { hash, length } = this.fingerprint;
    return buffered.tryAdd(session, { slot, sequence: session.sequence, hash, length, result });
  }
}

/** Returns false for a slot whose records may be copied to another shard, or to or from a pin. */
export function usesBuffer({ ownership, pins }: SlotState): boolean {
  return ownership === SlotOwnership.owned && pins.length === 0;
}

/** Lists the slots whose session records a command may begin to copy. */
export function listSlotsToWriteBack(command: Command): readonly Slot[] {
  if (command.kind === 'pin') return command.step.kind === 'pin' ? [slotOf(command.step.key)] : [];
  if (command.kind !== 'step' || command.step.kind !== 'exportBegin') return [];
  return command.step.slots.map(({ slot }) => slot);
}

/**
 * Merges every buffered session into the slot's session record. A session without results
 * for the slot counts too, because its floor rejects late duplicates of acknowledged writes.
 *
 * No change number is allocated, because a prepared round may have assigned the slot's next ones.
 * None is needed, because the copy that follows scans all records.
 */
export async function writeBackSessions(
  state: WorkingState,
  overlay: Overlay,
  slot: Slot,
): Promise<void> {
  const { sessions } = state.sessionBuffer;
  const { instance, change } = state.slot(slot);
  // Change number 0 means that the slot has never had a write with a session.
  if (!usesBuffer(state.slot(slot)) || change === 0) return;
  await overlay.load(
    sessions.map(({ clientId }) => ({ slot, instance, kind: KeyKind.session, key: clientId })),
  );
  for (const buffered of sessions) {
    const old = readRecord(state, slot, buffered.clientId);
    const record = mergeSessions(buffered.toRecord(slot), old, change);
    storeSessionRecord(state, slot, buffered.clientId, { record, isNew: old === undefined });
  }
}

/** Removes a session record that is due, or schedules it again if its client has written since. */
export function expireSession(state: WorkingState, slot: Slot, clientId: Uint8Array): void {
  const record = readRecord(state, slot, clientId);
  if (record === undefined) return;
  if (record.lastNotAfterMs >= state.logTimeMs) {
    state.scheduleExpiry(slot, buildSessionExpiry(clientId, record.lastNotAfterMs));
    return;
  }
  state.nextChange(slot);
  state.remove(slot, KeyKind.session, clientId);
}

function readRecord(
  state: WorkingState,
  slot: Slot,
  clientId: Uint8Array,
): SessionRecord | undefined {
  // Every session record has an expiry.
  if (!state.slot(slot).expiring) return undefined;
  return state.getSession(slot, clientId);
}

/** Writes a client's session record. If the record is new, this also schedules its expiry. */
export function storeSessionRecord(
  state: WorkingState,
  slot: Slot,
  clientId: Uint8Array,
  { record, isNew }: { readonly record: SessionRecord; readonly isNew: boolean },
): void {
  state.putSession(slot, clientId, record);
  // An existing record already has an expiry entry, which is rechecked when it becomes due.
  if (isNew) state.scheduleExpiry(slot, buildSessionExpiry(clientId, record.lastNotAfterMs));
}
