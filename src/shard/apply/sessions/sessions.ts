/**
 * Client sessions, which deduplicate retries for exactly-once semantics. A write with a
 * given client id and sequence number is applied at most once. For example, if the reply to
 * increment 7 is lost, the retry of 7 returns the stored result and does not increment again. A
 * retry whose result has been dropped is rejected.
 */
import { crc32 } from 'node:zlib';
import { MiB, type ByteReader, type ByteWriter } from '../../../runtime/bytes.js';
import {
  type Operation,
  type RejectionReason,
  type Session,
  type Transaction,
  type Write,
  type WriteResult,
  type KeyValue,
} from '../command.js';
import { decodeResult, encodeResult } from '../codecs/result-codec.js';
import type { SessionEntry, SessionRecord } from '../codecs/value-codec.js';
import { readStringLength } from '../../values/string/chunk-codec.js';

/** The number of results kept per client and slot. Beyond it, the oldest are dropped. */
export const sessionEntriesMax = 1024;
/** A larger result is stored without its values, so a retry may get `resultForgotten`. */
export const resultBytesMax = 4096;
/**
 * A result that is large only because of its many operations is kept while the client's unacknowledged
 * results in the slot stay within this size. The result of 10,000 increments has 170 KB.
 */
export const largeResultsBytesMax = MiB;
/** The maximum number of acknowledged entries that one write drops. */
const droppedEntriesPerWriteMax = 256;

const clientIdBytes = 16;

export function encodeSession(writer: ByteWriter, session: Session): void {
  // Throwing here fails one request, whereas a malformed log entry would stop every replica.
  if (session.clientId.length !== clientIdBytes)
    throw new RangeError(`client id of ${session.clientId.length} bytes`);
  writer.raw(session.clientId);
  writer.u64(session.sequence);
  writer.u64(session.firstUnacknowledged);
  writer.u64(session.notAfterMs);
}

export function decodeSession(reader: ByteReader): Session {
  return {
    clientId: reader.raw(clientIdBytes),
    sequence: reader.u64(),
    firstUnacknowledged: reader.u64(),
    notAfterMs: reader.u64(),
  };
}

/** The CRC-32 and length of an encoded operation, which tell a retry from a different write. */
export interface Fingerprint {
  readonly hash: number;
  readonly length: number;
}

export function computeFingerprint(operationBytes: Uint8Array): Fingerprint {
  return { hash: crc32(operationBytes), length: operationBytes.length };
}

/** Whether a write is new, is a retry with a stored result, or must be rejected. */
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
  // The session record may have expired, so it is unknown whether this write was already applied.
  if (session.notAfterMs < logTimeMs) return { kind: 'refused', refusal: 'sessionExpired' };
  if (record !== undefined && session.sequence < record.floor)
    return { kind: 'refused', refusal: 'sessionForgotten' };
  return { kind: 'new' };
}

/** Returns whether a session record can keep a result whole, even beyond `resultBytesMax`. */
export function hasRoomForResult(
  record: SessionRecord | undefined,
  session: Session,
  result: WriteResult,
): boolean {
  // Only the leader has larger values, because the other replicas omit them from their results.
  if (countValueBytes(result) > resultBytesMax) return false;
  const floor = Math.max(record?.floor ?? 0, session.firstUnacknowledged);
  const entries = dropAcknowledged(record?.entries ?? [], floor);
  const storedBytes = entries.reduce((bytes, entry) => bytes + entry.result.length, 0);
  return storedBytes + encodeResult(result).length <= largeResultsBytesMax;
}

/** Returns whether a write of one slot may have many results that a retry cannot rebuild. */
export function mayHaveLargeResult({ operation, session }: Write): boolean {
  if (operation.kind !== 'transaction' || session === undefined) return false;
  return !operation.then.every(isPlainPut) || !operation.else.every(isPlainPut);
}

interface NewResult {
  readonly result: WriteResult;
  readonly change: number;
  /** True if `hasRoomForResult` has allowed the result to exceed `resultBytesMax`. */
  readonly isKeptWhole?: boolean;
}

/** Returns the session record with this result added and acknowledged entries dropped. */
export function rememberResult(
  record: SessionRecord | undefined,
  session: Session,
  fingerprint: Fingerprint,
  { result, change, isKeptWhole = false }: NewResult,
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
    result:
      isKeptWhole || encoded.length <= resultBytesMax
        ? encoded
        : encodeResult(withoutValues(result)),
  });
  const lastNotAfterMs = Math.max(record?.lastNotAfterMs ?? 0, session.notAfterMs);
  return enforceEntryLimit({ change, floor, lastNotAfterMs, entries });
}

/**
 * Drops the oldest entries beyond the limit, and raises `floor` (the lowest accepted sequence
 * number) so that their retries are rejected.
 */
function enforceEntryLimit(record: SessionRecord): SessionRecord {
  const excess = Math.max(0, record.entries.length - sessionEntriesMax);
  if (excess === 0 && record.floor <= Number.MAX_SAFE_INTEGER) return record;
  const forgotten = record.entries
    .slice(0, excess)
    .reduce((max, { sequence }) => Math.max(max, sequence + 1), record.floor);
  return {
    ...record,
    // Clamp the floor: a number that cannot be decoded again would stop every replica.
    floor: Math.min(forgotten, Number.MAX_SAFE_INTEGER),
    entries: record.entries.slice(excess),
  };
}

/**
 * Merges a client's session records from two slots. A retry that either record would reject is also
 * rejected by the merged one.
 */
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
  // Copying is several times as fast as filtering, and the writes of a burst acknowledge nothing.
  if (entries.every(({ sequence }) => sequence >= floor)) return entries.slice();
  let left = droppedEntriesPerWriteMax;
  return entries.filter(({ sequence }) => sequence >= floor || left-- <= 0);
}

/** Builds the reply to a retry from the stored result of its first attempt. */
export function answerRetry(operation: Write['operation'], stored: WriteResult): WriteResult {
  return reconstructResult(operation, stored) ?? summarizeLostResult(stored);
}

/**
 * Returns what a session record keeps of a result that spans slots. A large transaction is reduced
 * to a summary, because its results cannot be rebuilt from one revision. The summary includes
 * `hasWritten`, which that revision does not reveal.
 */
export function trimRoundResult(result: WriteResult, hasWritten: boolean): WriteResult {
  if (countValueBytes(result) <= resultBytesMax && encodeResult(result).length <= resultBytesMax)
    return result;
  if (result.kind !== 'transaction') return withoutValues(result);
  const { succeeded, revision } = result;
  const remembered = { succeeded, hasWritten, revision };
  return { kind: 'refused', refusal: 'resultForgotten', remembered };
}

/**
 * Rebuilds the original result of a retried write from its stored form. Returns undefined if values
 * may have been dropped, since a dropped value looks the same as an absent one.
 */
function reconstructResult(
  operation: Write['operation'],
  result: WriteResult,
): WriteResult | undefined {
  if (operation.kind === 'transaction' && result.kind === 'transaction')
    return reconstructTransaction(operation, result);
  return isResultComplete(operation, result) ? result : undefined;
}

/**
 * Builds the reply to a retry whose original result was too large to store. It still reports
 * whether the write's conditions held.
 */
function summarizeLostResult(result: WriteResult): WriteResult {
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

/**
 * Rebuilds a transaction's result. A large one is stored without its per-operation results, which
 * can be rebuilt only if all operations are unconditional puts.
 */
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

/** Returns whether this is an unconditional put whose result is only a revision. */
function isPlainPut(operation: Operation): boolean {
  return (
    operation.kind === 'put' && operation.condition.kind === 'none' && !operation.returnPrevious
  );
}

/** Returns whether the stored result certainly lost no `previous` value. False when in doubt. */
function isResultComplete(operation: Write['operation'], result: WriteResult): boolean {
  if (result.kind !== 'put' && result.kind !== 'delete') return true;
  const { applied, previous } = result;
  const showsPrevious = !applied || ('returnPrevious' in operation && operation.returnPrevious);
  if (!showsPrevious || previous !== undefined) return true;
  if (result.kind === 'delete') return !result.existed;
  return applied ? requiresAbsence(operation) : result.revision === 0;
}

/** Returns whether this is a put that succeeds only if the key is absent. */
function requiresAbsence(operation: Write['operation']): boolean {
  if (operation.kind !== 'put') return false;
  const { condition } = operation;
  return condition.kind === 'absent' || (condition.kind === 'revision' && condition.revision === 0);
}

/** Returns the total size of the values in a result. */
export function countValueBytes(result: WriteResult): number {
  switch (result.kind) {
    case 'put':
    case 'delete':
      return measureValue(result.previous);
    case 'get':
      return measureValue(result.kv);
    case 'transaction':
      return result.results.reduce((bytes, each) => bytes + countValueBytes(each), 0);
    case 'leftOut':
      return Infinity;
    case 'increment':
    case 'grant':
    case 'renew':
    case 'revoke':
    case 'refused':
      return 0;
  }
}

/**
 * Returns the length of a value. An expanded string counts in full even before its chunks are read, so it
 * exceeds `resultBytesMax`, and no session stores it with an empty value.
 */
function measureValue(kv: KeyValue | undefined): number {
  return kv?.unjoined === undefined ? (kv?.value.length ?? 0) : readStringLength(kv.unjoined);
}

/** Returns a copy of the result with its values removed. */
function withoutValues(result: WriteResult): WriteResult {
  if (result.kind === 'transaction') return { ...result, results: [] };
  if (result.kind === 'get') return { kind: 'get', kv: undefined };
  return 'previous' in result ? { ...result, previous: undefined } : result;
}
