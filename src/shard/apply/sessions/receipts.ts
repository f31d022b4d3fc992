/**
 * Stores receipts, which give Redis jobs exactly-once semantics. A receipt is a job's
 * result in a session record, so it migrates and expires like the sessions of gRPC clients. Such a
 * session runs one job at a time, and its record holds only the latest result.
 *
 * From cluster level 9, most receipts wait in receipt-buffer.ts instead, so every lookup checks both places.
 */
import { KeyKind } from '../../../../storage/index.js';
import { ByteWriter, type ByteReader } from '../../../runtime/bytes.js';
import { groupBy } from '../../../runtime/collections.js';
import type { Slot } from '../../../slots/slot.js';
import type { OnePhaseReceipt, OperationResult } from '../command.js';
import type { Receipt } from '../commands/optimistic-commit.js';
import type { KeptReceipt } from './receipt-buffer.js';
import { storeSessionRecord, usesBuffer } from './stored-sessions.js';
import {
  decodeSessionRecord,
  encodeSessionRecord,
  type SessionRecord,
} from '../codecs/value-codec.js';
import type { Overlay } from '../state/overlay.js';
import type { WorkingState } from '../state/working-state.js';
import { bufferedReceiptBytesMax, receiptLifetimeMs } from '../fixed-limits.js';

/** Writing back this many receipts takes a few milliseconds. */
const writeBacksPerTick = 256;

/**
 * Looks for a job's result in the stored record of its session. Returns undefined if the job may
 * still take effect, and 'superseded' if the session has gone on to a later job.
 */
export function findReceipt(
  stored: Uint8Array | undefined,
  sequence: number,
): Uint8Array | 'superseded' | undefined {
  if (stored === undefined) return undefined;
  const { floor, entries } = decodeSessionRecord(stored);
  if (floor < sequence) return undefined;
  // A length of 0 tells a receipt from the result of a gRPC write, whose operation is never empty.
  const entry = entries.find((each) => each.sequence === sequence && each.length === 0);
  return entry?.result ?? 'superseded';
}

/** Returns true if another attempt has already decided the outcome of the receipt's job. */
export function isSettled(
  state: WorkingState,
  slot: Slot,
  receipt: Pick<Receipt, 'sessionId' | 'sequence'>,
): boolean {
  const buffered = state.receiptBuffer.find(receipt.sessionId);
  if (buffered !== undefined && buffered.sequence >= receipt.sequence) return true;
  const stored = state.get(slot, KeyKind.session, receipt.sessionId);
  return findReceipt(stored, receipt.sequence) !== undefined;
}

/**
 * Completes the receipt of a one-phase commit with the values of its counters, which only `apply` knows.
 *
 *   result = prefix, count u32, then each increment: index of its operation u32, value f64
 */
export function completeReceipt(
  { sessionId, sequence, resultPrefix, mayBeBuffered }: OnePhaseReceipt,
  results: readonly OperationResult[],
): Receipt {
  const writer = new ByteWriter();
  writer.raw(resultPrefix);
  writer.u32(results.filter(({ kind }) => kind === 'increment').length);
  for (const [index, result] of results.entries()) {
    if (result.kind !== 'increment') continue;
    writer.u32(index);
    writer.f64(result.value);
  }
  return { kind: 'receipt', sessionId, sequence, result: writer.finish(), mayBeBuffered };
}

/** Reads the values that `completeReceipt` has appended, by the index of their operation. */
export function decodeCounterValues(reader: ByteReader): ReadonlyMap<number, number> {
  return new Map(reader.list(() => [reader.u32(), reader.f64()] as const));
}

/** Stores a receipt in the buffer if it may go there, and else in the slot, whose record must be loaded. */
export function storeReceipt(
  state: WorkingState,
  slot: Slot,
  { sessionId, sequence, result, mayBeBuffered = false }: Receipt,
  change: number,
): void {
  const { receiptBuffer, batch, logTimeMs } = state;
  const receipt = { sessionId, slot, sequence, result, notAfterMs: logTimeMs + receiptLifetimeMs };
  if (mayBeBuffered && suitsBuffer(state, receipt) && receiptBuffer.tryAdd(receipt, batch)) {
    state.hasLevel9Records = true;
    return;
  }
  storeInSlot(state, receipt, change);
  const old = receiptBuffer.find(sessionId);
  if (old?.slot === slot && old.sequence < sequence) receiptBuffer.remove(sessionId, batch);
}

/** A large record in the slot is replaced there, so that no write-back has to load many of them. */
function suitsBuffer(state: WorkingState, { slot, sessionId, result }: KeptReceipt): boolean {
  const storedBytes = state.get(slot, KeyKind.session, sessionId)?.length ?? 0;
  const isSmall = Math.max(result.length, storedBytes) <= bufferedReceiptBytesMax;
  return isSmall && usesBuffer(state.slot(slot));
}

function storeInSlot(state: WorkingState, receipt: KeptReceipt, change: number): void {
  const { slot, sessionId } = receipt;
  const isNew = state.get(slot, KeyKind.session, sessionId) === undefined;
  storeSessionRecord(state, slot, sessionId, { record: toRecord(receipt, change), isNew });
}

function toRecord({ sequence, notAfterMs, result }: KeptReceipt, change: number): SessionRecord {
  const entries = [{ sequence, hash: 0, length: 0, notAfterMs, result }];
  return { change, floor: sequence, lastNotAfterMs: notAfterMs, entries };
}

/**
 * Returns what `findReceipt` must search: the session's record in a slot, or its buffered receipt in
 * the same form, whichever is of the later job.
 */
export function pickLatestRecord(
  stored: Uint8Array | undefined,
  buffered: KeptReceipt | undefined,
): Uint8Array | undefined {
  if (buffered === undefined || findReceipt(stored, buffered.sequence) !== undefined) return stored;
  return encodeSessionRecord(toRecord(buffered, 0));
}

/**
 * Copies the buffered receipts of these slots into them. Like `writeBackSessions`, it allocates no change
 * number. The receipts also stay in the buffer, because readers cannot see the copies yet.
 */
export async function writeBackReceipts(
  state: WorkingState,
  overlay: Overlay,
  slots: readonly Slot[],
  nextTick: () => Promise<void>,
): Promise<void> {
  const bySlot = groupBy(state.receiptBuffer.list(), ({ slot }) => slot);
  // The slot journal stores the order of the slots, and a restart changes that of the buffer.
  const receipts = slots.flatMap((slot) =>
    usesBuffer(state.slot(slot)) ? (bySlot.get(slot) ?? []) : [],
  );
  for (const [n, receipt] of receipts.entries()) {
    if ((n + 1) % writeBacksPerTick === 0) await nextTick();
    const { slot, sessionId, sequence } = receipt;
    const { instance, change } = state.slot(slot);
    await overlay.load([{ slot, instance, kind: KeyKind.session, key: sessionId }]);
    if (findReceipt(state.get(slot, KeyKind.session, sessionId), sequence) === undefined)
      storeInSlot(state, receipt, change);
  }
}
