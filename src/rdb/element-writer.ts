/**
 * Encodes strings and the elements of lists, sets, sorted sets and hashes, for files and DUMP payloads. It
 * uses the plain encodings, which Redis converts to its compact ones when it loads them.
 */
import { noBytes } from '../runtime/bytes.js';
import { parseScore, type Element, type ValueType } from './format.js';
import { encodeInteger, encodeScore, encodeTime } from './scalar-writer.js';

/** The name of an `Encoding`. Except for a string, it has a count and then that many elements. */
export type PlainEncoding = Exclude<ValueType, 'stream'> | 'expiringHash' | 'valkeyExpiringHash';

export type Emit = (...parts: readonly Buffer[]) => void;

/** Writes what precedes the count of a value's elements. */
export function emitPreamble(emit: Emit, encoding: PlainEncoding): void {
  // The hash starts with a base time, and each field stores `expiry - base + 1`. With a base of 1, a
  // field simply stores its expiry.
  if (encoding === 'expiringHash') emit(encodeTime(1));
}

export function emitElement(emit: Emit, encoding: PlainEncoding, element: Element): void {
  const [first, second, expiry] = element;
  if (encoding === 'expiringHash') emit(encodeInteger(Number(expiry ?? 0)));
  emitString(emit, first);
  if (encoding === 'zset') emit(encodeScore(parseScore(second)));
  else if (second !== undefined) emitString(emit, second);
  if (encoding === 'valkeyExpiringHash') emit(encodeTime(Number(expiry ?? -1)));
}

/** Writes a string without copying it, because it may have many megabytes. */
function emitString(emit: Emit, bytes: Buffer = noBytes): void {
  emit(encodeInteger(bytes.length), bytes);
}
