/**
 * Checks the records of one slot against the slot's stored totals, and against the score and expiry
 * indexes. Both sides of each comparison are order-independent checksums, so the memory is constant.
 *
 * Invariant: the audit reports only states that `apply` cannot produce. For example, the expiry
 * index and the key index may have stale entries. If their checksums differ from those of the records,
 * the entries are therefore looked up one by one, and only a missing one is damage.
 */
import {
  decodeSlotKey,
  getNextKey,
  KeyKind,
  kindRange,
  type Pair,
  type RangeReader,
  type SlotInstance,
} from '../../../storage/index.js';
import { checksumReason } from '../../overview/replica-comparison.js';
import { KiB, noBytes } from '../../runtime/bytes.js';
import { addChecksum, computeRecordChecksum } from '../apply/codecs/content-checksum.js';
import { addToTotals, type SlotTotals } from '../apply/codecs/slot-totals.js';
import { decodeValue, isStringWithoutExpiry } from '../apply/codecs/value-codec.js';
import {
  decodeExpiryKey,
  encodeExpiryKey,
  listValueExpiries,
} from '../apply/state/expiry-index.js';
import { deriveScoreKey } from '../values/element-codec.js';

/**
 * A long read as a generator, which yields the number of bytes just read so that its caller can pause
 * it.
 */
export type MeteredRead<T> = Generator<number, T, void>;

/** A point lookup needs a seek, so it counts as this many bytes of a sequential read. */
const lookupBytes = KiB;

export function addKeyToChecksum(checksum: number, key: Uint8Array): number {
  return addChecksum(checksum, computeRecordChecksum(0, key, noBytes));
}

export class RecordAudit {
  /** The number of collections in the slot: values that keep their elements in separate records. */
  collections = 0;
  /** The checksum of the slot's user keys, which is compared with that of the key index. */
  keysChecksum = 0;
  private readonly prefix: Uint8Array;
  private readonly stored: SlotTotals;
  readonly found = { keys: 0, checksum: 0 };
  private readonly scores = { derived: 0, indexed: 0 };
  private readonly expiries = { derived: 0, indexed: 0 };
  private hasMalformedRecord = false;

  constructor(prefix: Uint8Array, stored: SlotTotals) {
    this.prefix = prefix;
    this.stored = stored;
  }

  add(pair: Pair): void {
    try {
      this.addRecord(pair);
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      this.hasMalformedRecord = true;
    }
  }

  /** Describes the slot's damage, or returns '' if it has none. All records must have been added. */
  *findDamage(reader: RangeReader): MeteredRead<string> {
    const { found, stored, scores, expiries } = this;
    if (this.hasMalformedRecord) return 'a record cannot be decoded';
    if (found.checksum !== stored.checksum || found.keys !== stored.keys) return checksumReason;
    if (scores.derived !== scores.indexed) return 'the score index does not match the records';
    if (expiries.derived === expiries.indexed) return '';
    const isComplete = yield* hasAllEntries(reader, this.prefix, stored, (key, value) =>
      this.listExpiryEntries(key, value),
    );
    return isComplete ? '' : 'the expiry index lacks a key';
  }

  private addRecord({ key, value }: Pair): void {
    const { found, scores, expiries } = this;
    const record = decodeSlotKey(key);
    const { instance, kind, userKey } = record;
    // The totals do not cover earlier copies of the slot.
    if (instance !== this.stored.instance) return;
    addToTotals(found, record, value);
    if (kind === KeyKind.score) scores.indexed = addKeyToChecksum(scores.indexed, userKey);
    else if (kind === KeyKind.expiry && findExpiringKey(key) !== undefined)
      expiries.indexed = addKeyToChecksum(expiries.indexed, key);
    const score = kind === KeyKind.element ? deriveScoreKey(userKey, value) : undefined;
    if (score !== undefined) scores.derived = addKeyToChecksum(scores.derived, score);
    if (kind === KeyKind.value) this.addValue(userKey, value);
  }

  private addValue(key: Uint8Array, stored: Uint8Array): void {
    this.keysChecksum = addKeyToChecksum(this.keysChecksum, key);
    if (isStringWithoutExpiry(stored)) return;
    if (decodeValue(stored).isExpanded === true) this.collections++;
    for (const entry of this.listExpiryEntries(key, stored))
      this.expiries.derived = addKeyToChecksum(this.expiries.derived, entry);
  }

  private listExpiryEntries(key: Uint8Array, value: Uint8Array): readonly Uint8Array[] {
    const { prefix, stored } = this;
    return listValueExpiries(key, decodeValue(value)).map((due) =>
      encodeExpiryKey(prefix, stored, { slot: stored.slot, ...due }),
    );
  }
}

/** Returns the user key of an entry of the expiry index. Sessions and deleted collections have none. */
export function findExpiringKey(entry: Uint8Array): Uint8Array | undefined {
  const { kind, key } = decodeExpiryKey(entry);
  return kind === 'key' || kind === 'fields' || kind === 'lease' ? key : undefined;
}

/** Returns true if the engine has all the keys that `listEntries` derives from the slot's values. */
export function* hasAllEntries(
  reader: RangeReader,
  prefix: Uint8Array,
  slot: SlotInstance,
  listEntries: (key: Uint8Array, stored: Uint8Array) => readonly Uint8Array[],
): MeteredRead<boolean> {
  for (const { key, value } of reader.read(kindRange(prefix, slot, KeyKind.value))) {
    const entries = listEntries(decodeSlotKey(key).userKey, value);
    for (const start of entries)
      if ([...reader.read({ start, end: getNextKey(start) })].length === 0) return false;
    yield key.length + value.length + entries.length * lookupBytes;
  }
  return true;
}
