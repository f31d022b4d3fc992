/** Exactly-once (rule D21): is this write new, a repetition, or too late to tell? */
import { crc32 } from 'node:zlib';
import type {
  Operation,
  RejectionReason,
  Session,
  Transaction,
  Write,
  WriteResult,
} from './command.js';
import { decodeResult, encodeResult } from './result-codec.js';
import type { SessionEntry, SessionRecord } from './value-codec.js';

/** Finished writes remembered of one client in one slot; beyond it the oldest are forgotten. */
const entriesMax = 1024;
/** A larger result is remembered without the values it carries, which a repetition is told (`reconstructResult`). */
export const resultBytesMax = 4096;
/** Entries below the floor dropped in one apply. */
const trimMax = 256;

export interface Fingerprint {
  readonly hash: number;
  readonly length: number;
}

export function computeFingerprint(operationBytes: Uint8Array): Fingerprint {
  return { hash: crc32(operationBytes), length: operationBytes.length };
}

export type SessionVerdict =
  | { readonly kind: 'new' }
  | { readonly kind: 'repeated'; readonly result: WriteResult }
  | { readonly kind: 'refused'; readonly refusal: RejectionReason };

export function classifyWrite(
  record: SessionRecord | undefined,
  session: Session,
  fingerprint: Fingerprint,
  logTimeMs: number,
): SessionVerdict {
  const entry = record?.entries.find(({ sequence }) => sequence === session.sequence);
  if (entry !== undefined) {
    if (entry.hash !== fingerprint.hash || entry.length !== fingerprint.length)
      return { kind: 'refused', refusal: 'sessionMismatch' };
    return { kind: 'repeated', result: decodeResult(entry.result) };
  }
  // Its record may have been there and gone: it is unknown whether it was applied.
  if (session.notAfterMs < logTimeMs) return { kind: 'refused', refusal: 'sessionExpired' };
  if (record !== undefined && session.sequence < record.floor)
    return { kind: 'refused', refusal: 'sessionForgotten' };
  return { kind: 'new' };
}

/** The record with this write in it, and without what the client has finished. */
export function rememberResult(
  record: SessionRecord | undefined,
  session: Session,
  fingerprint: Fingerprint,
  { result, change }: { readonly result: WriteResult; readonly change: number },
): SessionRecord {
  const floor = Math.max(record?.floor ?? 0, session.firstUnacknowledged);
  const entries = dropAcknowledged(record?.entries ?? [], floor);
  const isLarge = countValueBytes(result) > resultBytesMax;
  const encoded = encodeResult(isLarge ? withoutValues(result) : result);
  entries.push({
    sequence: session.sequence,
    hash: fingerprint.hash,
    length: fingerprint.length,
    notAfterMs: session.notAfterMs,
    result: encoded.length <= resultBytesMax ? encoded : encodeResult(withoutValues(result)),
  });
  const lastNotAfterMs = Math.max(record?.lastNotAfterMs ?? 0, session.notAfterMs);
  return enforceEntryLimit({ change, floor, lastNotAfterMs, entries });
}

/** The floor rises over what is pushed out: a repetition of it is refused, never applied again. */
function enforceEntryLimit(record: SessionRecord): SessionRecord {
  const excess = Math.max(0, record.entries.length - entriesMax);
  if (excess === 0 && record.floor <= Number.MAX_SAFE_INTEGER) return record;
  const forgotten = record.entries
    .slice(0, excess)
    .reduce((max, { sequence }) => Math.max(max, sequence + 1), record.floor);
  return {
    ...record,
    // Bounded: what is written must be readable again, or the entry stops every replica.
    floor: Math.min(forgotten, Number.MAX_SAFE_INTEGER),
    entries: record.entries.slice(excess),
  };
}

/** What either of two slots remembers of one client: whatever one of them has refused, this refuses. */
export function mergeSessions(
  a: SessionRecord,
  b: SessionRecord | undefined,
  change: number,
): SessionRecord {
  const floor = Math.max(a.floor, b?.floor ?? 0);
  const bySequence = new Map<number, SessionEntry>();
  for (const entry of [...(b?.entries ?? []), ...a.entries]) bySequence.set(entry.sequence, entry);
  const entries = [...bySequence.values()]
    .filter(({ sequence }) => sequence >= floor)
    .toSorted((one, other) => one.sequence - other.sequence);
  const lastNotAfterMs = Math.max(a.lastNotAfterMs, b?.lastNotAfterMs ?? 0);
  return enforceEntryLimit({ change, floor, lastNotAfterMs, entries });
}

function dropAcknowledged(entries: readonly SessionEntry[], floor: number): SessionEntry[] {
  let left = trimMax;
  return entries.filter(({ sequence }) => sequence >= floor || left-- <= 0);
}

/**
 * The first answer, from what is remembered of it; undefined where that does not say all of it. A result
 * without its values reads as if there had been none.
 */
export function reconstructResult(
  operation: Write['operation'],
  result: WriteResult,
): WriteResult | undefined {
  if (operation.kind === 'transaction' && result.kind === 'transaction')
    return reconstructTransaction(operation, result);
  return isResultComplete(operation, result) ? result : undefined;
}

/** Answers a repetition that `reconstructResult` cannot answer. It still tells whether the conditions held (D62). */
export function summarizeLostResult(result: WriteResult): WriteResult {
  const refusal = { kind: 'refused', refusal: 'resultForgotten' } as const;
  if (result.kind === 'transaction') {
    const { succeeded, revision } = result;
    return {
      ...refusal,
      remembered: { succeeded, hasWritten: succeeded || revision > 0, revision },
    };
  }
  if (result.kind !== 'put' && result.kind !== 'delete')
    throw new TypeError(`a result of kind ${result.kind} is always remembered in full`);
  const { applied, revision } = result;
  return { ...refusal, remembered: { succeeded: applied, hasWritten: applied, revision } };
}

/** Large ones are remembered without their results, and those of plain puts are known without. */
function reconstructTransaction(
  operation: Transaction,
  result: Extract<WriteResult, { kind: 'transaction' }>,
): WriteResult | undefined {
  const { succeeded, results, revision } = result;
  const operations = succeeded ? operation.then : operation.else;
  if (results.length === operations.length) return result;
  if (!operations.every(isPlainPut)) return undefined;
  const put = { kind: 'put', applied: true, revision, previous: undefined } as const;
  return { ...result, results: operations.map(() => put) };
}

/** A put that is always carried out, and answered with its revision alone. */
function isPlainPut(operation: Operation): boolean {
  return (
    operation.kind === 'put' && operation.condition.kind === 'none' && !operation.returnPrevious
  );
}

/** Whether a put without a condition has found a value cannot be told: then it does not. */
function isResultComplete(operation: Write['operation'], result: WriteResult): boolean {
  if (result.kind !== 'put' && result.kind !== 'delete') return true;
  const { applied, previous } = result;
  const showsPrevious = !applied || ('returnPrevious' in operation && operation.returnPrevious);
  if (!showsPrevious || previous !== undefined) return true;
  if (result.kind === 'delete') return !result.existed;
  return applied ? requiresAbsence(operation) : result.revision === 0;
}

/** A put that is applied only where there is no value. */
function requiresAbsence(operation: Write['operation']): boolean {
  if (operation.kind !== 'put') return false;
  const { condition } = operation;
  return condition.kind === 'absent' || (condition.kind === 'revision' && condition.revision === 0);
}

/** Bytes of the values that a result carries. */
export function countValueBytes(result: WriteResult): number {
  switch (result.kind) {
    case 'put':
    case 'delete':
      return result.previous?.value.length ?? 0;
    case 'get':
      return result.kv?.value.length ?? 0;
    case 'transaction':
      return result.results.reduce((bytes, each) => bytes + countValueBytes(each), 0);
    case 'leftOut':
      return Infinity;
    case 'increment':
    case 'refused':
      return 0;
  }
}

/** The same result without the values it carries. */
function withoutValues(result: WriteResult): WriteResult {
  if (result.kind === 'transaction') return { ...result, results: [] };
  if (result.kind === 'get') return { kind: 'get', kv: undefined };
  return 'previous' in result ? { ...result, previous: undefined } : result;
}
