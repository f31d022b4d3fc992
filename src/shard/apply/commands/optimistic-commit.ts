/**
 * The log format for optimistic concurrency control. The leader executes a job on the keys of one
 * slot and logs its read set and write set. `apply` performs the writes only if every key in the
 * read set still has the same revision. For example, APPEND reads `k` at revision 7 and logs the
 * new value; if `k` is at revision 8 by then, the commit fails with `changed`.
 *
 *   commits  = count u32, then each: read set (count u32, each: key, revision u64),
 *              write set (count u32, mutations)
 *   mutation = kind u8, then for a user key:
 *                store (1) key, type u8 (see value-codec.ts; +128 if expanded), expires u64, value
 *                leased store (7) the fields of a store, lease id (see value-codec.ts)
 *                store that keeps a lease (8) the fields of a leased store; from level 9
 *                expiry (2) key, expires u64
 *                remove (3) key
 *              or for the key of an element record:
 *                put (4) key, type u8, content
 *                take (5) key
 *              or, for a session (see receipts.ts):
 *                receipt (6) session id, sequence u64, result
 *                receipt that may be buffered (9) the fields of a receipt; from level 9
 */
import { ByteWriter, type ByteReader } from '../../../runtime/bytes.js';
import {
  decodeElementType,
  decodeStoredType,
  encodeElementType,
  encodeType,
  type ElementType,
  type StoredType,
} from '../../values/collection-type.js';
import type { LeaseId } from '../command.js';
import { decodeLeaseId, encodeLeaseId } from '../codecs/value-codec.js';

export type Mutation =
  | {
      readonly kind: 'store';
      readonly key: Uint8Array;
      /** The type, or undefined for a string. Only the parts of a round store leases. */
      readonly type: StoredType | undefined;
      readonly isExpanded?: boolean | undefined;
      readonly value: Uint8Array;
      /** The expiry in log time (Unix ms), or 0 if the key never expires. */
      readonly expiresAtMs: number;
      /** The lease that the string names. */
      readonly lease?: LeaseId | undefined;
      /** See `StoredValue`. Requires cluster level 9. */
      readonly isLeaseKept?: boolean | undefined;
    }
  | { readonly kind: 'expiry'; readonly key: Uint8Array; readonly expiresAtMs: number }
  | { readonly kind: 'remove'; readonly key: Uint8Array }
  | ElementMutation;

/** Writes (`put`) or deletes (`take`) one element record of a collection. */
export type ElementMutation = ElementPut | { readonly kind: 'take'; readonly key: Uint8Array };

export interface ElementPut {
  readonly kind: 'put';
  readonly key: Uint8Array;
  readonly type: ElementType;
  readonly content: Uint8Array;
  /** True if this write set creates the element's collection. The flag is not encoded in the log. */
  readonly isNew?: boolean;
}

export function isElementMutation(mutation: Mutation): mutation is ElementMutation {
  return mutation.kind === 'put' || mutation.kind === 'take';
}

export function keepsLease(mutation: Mutation): boolean {
  return mutation.kind === 'store' && mutation.isLeaseKept === true;
}

/** Records the result of a job in its session, so that the job takes effect at most once. */
export interface Receipt {
  readonly kind: 'receipt';
  readonly sessionId: Uint8Array;
  readonly sequence: number;
  readonly result: Uint8Array;
  /** See receipt-buffer.ts. Requires cluster level 9. */
  readonly mayBeBuffered?: boolean | undefined;
}

export interface OptimisticCommit {
  /** The keys that the job read, with their revisions. Revision 0 means that the key was absent. */
  readonly readSet: readonly { readonly key: Uint8Array; readonly revision: number }[];
  /**
   * The mutations to apply. Every user key is also in the read set. A key appears only once, unless
   * it is stored and then removed. A non-empty write set must change at least one record, because a
   * migration expects a record for every change number.
   */
  readonly writeSet: readonly Mutation[];
  /** At most one for each session. The commit fails if a session has reached that sequence number. */
  readonly receipts?: readonly Receipt[];
}

const mutationCodes = {
  store: 1,
  expiry: 2,
  remove: 3,
  put: 4,
  take: 5,
  receipt: 6,
  leasedStore: 7,
  keptLeaseStore: 8,
  bufferedReceipt: 9,
} as const;
const expandedFlag = 128;

/** Encodes a commit. Throws RangeError for data that no replica could decode from the log. */
export function encodeCommit({ readSet, writeSet, receipts = [] }: OptimisticCommit): Uint8Array {
  const writer = new ByteWriter();
  writer.u32(readSet.length);
  for (const { key, revision } of readSet) {
    writer.lengthPrefixed(key);
    writer.u64(revision);
  }
  writer.u32(writeSet.length + receipts.length);
  for (const mutation of writeSet) encodeMutation(writer, mutation);
  for (const receipt of receipts) encodeReceipt(writer, receipt);
  return writer.finish();
}

export function encodeReceipt(writer: ByteWriter, receipt: Receipt): void {
  const { sessionId, sequence, result, mayBeBuffered = false } = receipt;
  writer.u8(mayBeBuffered ? mutationCodes.bufferedReceipt : mutationCodes.receipt);
  writer.lengthPrefixed(sessionId);
  writer.u64(sequence);
  writer.lengthPrefixed(result);
}

function chooseCode(mutation: Mutation): number {
  if (mutation.kind !== 'store' || mutation.lease === undefined)
    return mutationCodes[mutation.kind];
  return mutation.isLeaseKept === true ? mutationCodes.keptLeaseStore : mutationCodes.leasedStore;
}

export function encodeMutation(writer: ByteWriter, mutation: Mutation): void {
  writer.u8(chooseCode(mutation));
  writer.lengthPrefixed(mutation.key);
  switch (mutation.kind) {
    case 'store':
      writer.u8(encodeType(mutation.type) + (mutation.isExpanded === true ? expandedFlag : 0));
      writer.u64(checkExpiry(mutation.expiresAtMs));
      writer.lengthPrefixed(mutation.value);
      if (mutation.lease !== undefined) encodeLeaseId(writer, mutation.lease);
      break;
    case 'expiry':
      writer.u64(checkExpiry(mutation.expiresAtMs));
      break;
    case 'put':
      writer.u8(encodeElementType(mutation.type));
      writer.lengthPrefixed(mutation.content);
      break;
    case 'remove':
    case 'take':
  }
}

function checkExpiry(expiresAtMs: number): number {
  if (Number.isSafeInteger(expiresAtMs) && expiresAtMs >= 0) return expiresAtMs;
  throw new RangeError(`a key expires at ${expiresAtMs}`);
}

export function decodeCommits(reader: ByteReader): readonly OptimisticCommit[] {
  return reader.list(() => {
    const readSet = reader.list(() => ({ key: reader.lengthPrefixed(), revision: reader.u64() }));
    const effects = reader.list(() => decodeMutation(reader));
    const writeSet = effects.filter((effect) => effect.kind !== 'receipt');
    if (writeSet.length === effects.length) return { readSet, writeSet };
    return { readSet, writeSet, receipts: effects.filter((effect) => effect.kind === 'receipt') };
  });
}

export function decodeMutation(reader: ByteReader): Mutation | Receipt {
  const kind = reader.u8();
  const key = reader.lengthPrefixed();
  switch (kind) {
    case mutationCodes.store:
    case mutationCodes.leasedStore:
    case mutationCodes.keptLeaseStore: {
      const code = reader.u8();
      const isExpanded = code >= expandedFlag;
      const type = decodeStoredType(isExpanded ? code - expandedFlag : code);
      const store: Mutation = {
        kind: 'store',
        key,
        type,
        isExpanded,
        expiresAtMs: reader.u64(),
        value: reader.lengthPrefixed(),
      };
      if (kind === mutationCodes.store) return store;
      const leased = { ...store, lease: decodeLeaseId(reader) };
      return kind === mutationCodes.leasedStore ? leased : { ...leased, isLeaseKept: true };
    }
    case mutationCodes.expiry:
      return { kind: 'expiry', key, expiresAtMs: reader.u64() };
    case mutationCodes.remove:
      return { kind: 'remove', key };
    case mutationCodes.put: {
      const type = decodeElementType(reader.u8());
      return { kind: 'put', key, type, content: reader.lengthPrefixed() };
    }
    case mutationCodes.take:
      return { kind: 'take', key };
    case mutationCodes.receipt:
    case mutationCodes.bufferedReceipt:
      return {
        kind: 'receipt',
        sessionId: key,
        sequence: reader.u64(),
        result: reader.lengthPrefixed(),
        mayBeBuffered: kind === mutationCodes.bufferedReceipt,
      };
    default:
      throw new RangeError(`effect kind ${kind}: use a newer program`);
  }
}
