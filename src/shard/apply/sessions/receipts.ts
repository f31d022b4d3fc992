/**
 * Stores receipts, which give Redis jobs exactly-once semantics. A receipt is a job's
 * result in a session record, so it migrates and expires like the sessions of gRPC clients. Such a
 * session runs one job at a time, and its record holds only the latest result.
 */
import { KeyKind } from '../../../../storage/index.js';
import { ByteWriter, type ByteReader } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { OnePhaseReceipt, OperationResult } from '../command.js';
import type { Receipt } from '../commands/optimistic-commit.js';
import { storeSessionRecord } from './stored-sessions.js';
import { decodeSessionRecord } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';
import { receiptLifetimeMs } from '../fixed-limits.js';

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
  const stored = state.get(slot, KeyKind.session, receipt.sessionId);
  return findReceipt(stored, receipt.sequence) !== undefined;
}

/**
 * Completes the receipt of a one-phase commit with the values of its counters, which only `apply` knows.
 *
 *   result = prefix, count u32, then each increment: index of its operation u32, value f64
 */
export function completeReceipt(
  { sessionId, sequence, resultPrefix }: OnePhaseReceipt,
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
  return { kind: 'receipt', sessionId, sequence, result: writer.finish() };
}

/** Reads the values that `completeReceipt` has appended, by the index of their operation. */
export function decodeCounterValues(reader: ByteReader): ReadonlyMap<number, number> {
  return new Map(reader.list(() => [reader.u32(), reader.f64()] as const));
}

export function storeReceipt(
  state: WorkingState,
  slot: Slot,
  { sessionId, sequence, result }: Receipt,
  change: number,
): void {
  const notAfterMs = state.logTimeMs + receiptLifetimeMs;
  const isNew = state.get(slot, KeyKind.session, sessionId) === undefined;
  const entries = [{ sequence, hash: 0, length: 0, notAfterMs, result }];
  const record = { change, floor: sequence, lastNotAfterMs: notAfterMs, entries };
  storeSessionRecord(state, slot, sessionId, { record, isNew });
}
