/**
 * A collection is *damaged* if its records contradict its metadata.
 *
 * Invariant: a command that notices this fails, and so stores nothing. For example, a trim that
 * should keep three entries and finds none must not conclude that the stream is empty. Commands compare
 * only what they read anyway, so `cluster check --deep` finds more (see ../checking/).
 */
import { asBuffer } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import { findDatabase, getDatabasePrefix } from '../../slots/databases.js';

/** An error message shows at most this much of a key, because gRPC limits the size of errors. */
const shownKeyBytesMax = 200;

export class DamagedCollectionError extends KvError {
  readonly storedKey: Uint8Array;
  readonly contradiction: string;

  constructor(storedKey: Uint8Array, contradiction: string) {
    const { database, key } = describeKey(storedKey, shownKeyBytesMax);
    super(
      `the key "${key}"${database === 0 ? '' : ` in database ${database}`} is damaged: ${contradiction}. ` +
        'Nothing was changed: run `quorate cluster check --deep --repair`, or delete the key',
      { code: 'KV_DAMAGED', outcome: 'notApplied' },
    );
    this.storedKey = storedKey;
    this.contradiction = contradiction;
  }
}

/**
 * Builds the error for a contradiction. A collection without `stored` is entirely in memory, and can
 * contradict itself only if it was decoded from malformed bytes, for which decoders throw RangeError.
 */
export function damageError(
  stored: { readonly key: Uint8Array } | undefined,
  contradiction: string,
): Error {
  return stored === undefined
    ? new RangeError(contradiction)
    : new DamagedCollectionError(stored.key, contradiction);
}

export function describeWrongCount(things: string, counted: number, found: number): string {
  return `the count of its ${things} is ${counted}, but its records hold ${found}`;
}

/** Throws `damageError` unless the records hold as many things as the metadata has counted. */
export function requireCount(
  stored: { readonly key: Uint8Array } | undefined,
  things: string,
  counted: number,
  found: number,
): void {
  if (counted !== found) throw damageError(stored, describeWrongCount(things, counted, found));
}

/** Splits a stored key into its database and its name, which is escaped as redis-cli reads it. */
export function describeKey(
  storedKey: Uint8Array,
  bytesMax = Infinity,
): { readonly database: number; readonly key: string } {
  const database = findDatabase(storedKey);
  const name = asBuffer(storedKey).subarray(getDatabasePrefix(database).length);
  return { database, key: escapeName(name, bytesMax) };
}

export function escapeName(name: Buffer, bytesMax: number): string {
  const text = name
    .toString('latin1', 0, Math.min(name.length, bytesMax))
    .replaceAll(
      /[^ -~]|["\\]/g,
      (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`,
    );
  return name.length > bytesMax ? `${text}...` : text;
}
