/**
 * Evaluates one gRPC write on the records of a round, and captures its changes as mutations. The
 * write has its own change number in each slot, because a shared one would break compare-and-set.
 */
import { KeyKind } from '../../../../storage/index.js';
import { toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { ApplySteps } from '../../apply/apply-steps.js';
import type { PartMutation, SessionResult } from '../../apply/transactions/part.js';
import type { StoredValue } from '../../apply/codecs/value-codec.js';
import {
  computeExpiry,
  type LeaseFlags,
  type StoreCause,
  type WriteStore,
} from '../../apply/state/write-store.js';
import { decodeElement } from '../../values/element-codec.js';
import type { WorkingSet, SlotChange } from './working-set.js';
import { joinChunks } from '../../values/string/chunk-codec.js';

export class RoundStore implements WriteStore {
  readonly namesLeases = true;
  readonly keepsLeases = true;
  /** The leased keys that this write has changed during an upgrade. Their leases must list the new revisions (kept-leases.ts). */
  readonly unmarkedKeys = new Map<string, Uint8Array>();
  private readonly marksKeptLeases: boolean;
  private readonly records: WorkingSet;
  private readonly changes = new Map<Slot, { readonly key: Uint8Array; change: SlotChange }>();
  /** The index of each lease record and bucket in its write set. */
  private readonly leaseIndexes = new Map<string, number>();
  private nextOrdinal = 0;

  constructor(records: WorkingSet, { keepsLeases = false }: LeaseFlags) {
    this.marksKeptLeases = keepsLeases;
    this.records = records;
  }

  /** One key of each slot that the write has changed. */
  get changedKeys(): readonly Uint8Array[] {
    return Array.from(this.changes.values(), ({ key }) => key);
  }

  canReach(key: Uint8Array): boolean {
    return this.records.isLoaded(key);
  }

  findSlot(key: Uint8Array): Slot {
    return this.records.getSlot(key).slot;
  }

  read(key: Uint8Array): StoredValue | undefined {
    return this.records.read(key);
  }

  joinString(key: Uint8Array, metadata: Uint8Array): Promise<Uint8Array> {
    const slot = this.records.getSlot(key);
    const readChunk = async (chunkKey: Uint8Array): Promise<Uint8Array | undefined> =>
      (await slot.query({ kind: 'record', recordKind: KeyKind.element, key: chunkKey })).record;
    return joinChunks(metadata, async (keys) => {
      await this.records.reader.pause();
      return Promise.all(keys.map(readChunk));
    });
  }

  holdsLease(key: Uint8Array): boolean {
    return this.read(key)?.type === 'lease';
  }

  /** TTLs count from the coordinator's wall-clock time, so that equal ones end together. */
  computeExpiry(key: Uint8Array, ttlMs: number): number {
    const { scale } = this.records.getSlot(key).time;
    return computeExpiry(scale.toLogTime(this.records.reader.time.wallMs), ttlMs);
  }

  getChangeNumber(key: Uint8Array): number {
    return this.records.getChangeNumber(key);
  }

  ensureChangeNumber(key: Uint8Array): number {
    this.ensureChange(key);
    return this.getChangeNumber(key);
  }

  getRevision(key: Uint8Array): number {
    return this.changes.has(this.findSlot(key)) ? this.getChangeNumber(key) : 0;
  }

  takeOrdinal(): number {
    return this.nextOrdinal++;
  }

  storeValue(key: Uint8Array, given: StoredValue, cause: StoreCause): void {
    const isUnmarked = given.isLeaseKept === true && !this.marksKeptLeases;
    if (isUnmarked) this.unmarkedKeys.set(toMapKey(key), key);
    const value = isUnmarked ? { ...given, isLeaseKept: false } : given;
    this.records.write(key, value);
    this.ensureChange(key).writeSet.push(toStoreMutation(key, value, cause));
  }

  removeValue(key: Uint8Array): void {
    this.records.write(key, undefined);
    this.ensureChange(key).writeSet.push({ kind: 'remove', key, cause: 'del' });
  }

  storeLease(key: Uint8Array, value: StoredValue | undefined): void {
    if (value === undefined) {
      this.removeValue(key);
      return;
    }
    this.records.write(key, value);
    this.replaceMutation(key, `lease ${toMapKey(key)}`, toStoreMutation(key, value, 'set'));
  }

  *readBucket(leaseKey: Uint8Array, key: Uint8Array): ApplySteps<Uint8Array | undefined> {
    yield leaseKey;
    return this.records.getRecord(leaseKey, KeyKind.element, key);
  }

  storeBucket(leaseKey: Uint8Array, key: Uint8Array, stored: Uint8Array | undefined): void {
    this.records.setRecord(leaseKey, KeyKind.element, key, stored);
    const mutation: PartMutation =
      stored === undefined
        ? { kind: 'take', key }
        : { kind: 'put', key, type: 'lease', content: decodeElement(stored).content };
    this.replaceMutation(leaseKey, `bucket ${toMapKey(key)}`, mutation);
  }

  /** Adds the write's result to its change in the slot of `key`. */
  storeSessionResult(key: Uint8Array, sessionResult: SessionResult): void {
    this.ensureChange(key).sessionResult = sessionResult;
  }

  /** Each attached key rewrites its lease and a bucket, so only their last versions are logged. */
  private replaceMutation(leaseKey: Uint8Array, name: string, mutation: PartMutation): void {
    const { writeSet } = this.ensureChange(leaseKey);
    const index = this.leaseIndexes.get(name) ?? writeSet.length;
    this.leaseIndexes.set(name, index);
    writeSet[index] = mutation;
  }

  private ensureChange(key: Uint8Array): SlotChange {
    const slot = this.findSlot(key);
    const change = this.changes.get(slot)?.change ?? this.records.beginChange(key);
    this.changes.set(slot, { key, change });
    return change;
  }
}

function toStoreMutation(key: Uint8Array, value: StoredValue, cause: StoreCause): PartMutation {
  const { type, isExpanded, bytes, expiresAtMs, ordinal, lease, isLeaseKept } = value;
  return {
    kind: 'store',
    key,
    type,
    isExpanded,
    value: bytes,
    expiresAtMs,
    ordinal,
    cause,
    lease,
    isLeaseKept,
  };
}
