/**
 * The records on which one gRPC write is evaluated. `apply` evaluates it on the shard's own slots.
 * A round evaluates it with the same code on records in memory (shard/transactions/grpc/), so both give
 * the same results.
 */
import { KeyKind } from '../../../../storage/index.js';
import { toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import type { ApplySteps } from '../apply-steps.js';
import type { Write } from '../command.js';
import { decodeLease } from '../leases/lease-codec.js';
import type { StoredValues } from './stored-values.js';
import type { StoredValue } from '../codecs/value-codec.js';
import type { WorkingState } from './working-state.js';

export type StoreCause = 'set' | 'incrby';

export type LeaseFlags = Pick<Write, 'namesLeases' | 'keepsLeases'>;

/** Each method works on the slot of its key. The caller must first yield that key, so that it is loaded. */
export interface WriteStore {
  /** True if a put stores the id of its lease with the value; see `Write.namesLeases`. */
  readonly namesLeases: boolean;
  /** True if an increment keeps the lease of its key; see `Write.keepsLeases`. */
  readonly keepsLeases: boolean;
  /** Returns false for a key whose slot this store does not hold. */
  canReach(key: Uint8Array): boolean;
  findSlot(key: Uint8Array): Slot;
  /** Returns undefined if the key is absent or expired. */
  read(key: Uint8Array): StoredValue | undefined;
  /** Returns the content of the expanded string that the key holds, or held before this write. */
  joinString(key: Uint8Array, metadata: Uint8Array): Promise<Uint8Array>;
  holdsLease(key: Uint8Array): boolean;
  /** Converts a TTL to an expiry in log time. For both, 0 means none. */
  computeExpiry(key: Uint8Array, ttlMs: number): number;
  /** Returns the slot's latest change number, which may be that of an earlier write. */
  getChangeNumber(key: Uint8Array): number;
  /** Returns the write's change number, allocated on first use so that a no-op consumes none. */
  ensureChangeNumber(key: Uint8Array): number;
  /** Returns the write's change number, or 0 if it has not changed the slot. */
  getRevision(key: Uint8Array): number;
  /** Returns the next ordinal. Ordinals order the values of one write, which share a revision per slot. */
  takeOrdinal(): number;
  storeValue(key: Uint8Array, value: StoredValue, cause: StoreCause): void;
  removeValue(key: Uint8Array): void;
  /** Stores the record of a lease, or removes it once its buckets are gone. */
  storeLease(key: Uint8Array, value: StoredValue | undefined): void;
  readBucket(leaseKey: Uint8Array, bucketKey: Uint8Array): ApplySteps<Uint8Array | undefined>;
  /** Stores or removes the element record of a bucket that was just read. */
  storeBucket(leaseKey: Uint8Array, bucketKey: Uint8Array, stored: Uint8Array | undefined): void;
}

/** The `WriteStore` with which `apply` evaluates one write on one slot. */
export class SlotStore implements WriteStore {
  readonly namesLeases: boolean;
  readonly keepsLeases: boolean;
  private revision = 0;
  private nextOrdinal = 0;
  protected readonly state: WorkingState;
  protected readonly values: StoredValues;
  private readonly slot: Slot;

  constructor(state: WorkingState, values: StoredValues, slot: Slot, flags: LeaseFlags) {
    this.namesLeases = flags.namesLeases === true;
    this.keepsLeases = flags.keepsLeases === true;
    this.state = state;
    this.values = values;
    this.slot = slot;
  }

  canReach(key: Uint8Array): boolean {
    return this.state.findSlot(key) === this.slot;
  }

  findSlot(_key: Uint8Array): Slot {
    return this.slot;
  }

  read(key: Uint8Array): StoredValue | undefined {
    return this.values.read(this.findSlot(key), key);
  }

  joinString(key: Uint8Array, metadata: Uint8Array): Promise<Uint8Array> {
    return this.state.joinString(this.findSlot(key), metadata);
  }

  holdsLease(key: Uint8Array): boolean {
    return this.values.holdsLease(this.findSlot(key), key);
  }

  computeExpiry(_key: Uint8Array, ttlMs: number): number {
    return computeExpiry(this.state.logTimeMs, ttlMs);
  }

  getChangeNumber(key: Uint8Array): number {
    return this.values.getChangeNumber(this.findSlot(key));
  }

  ensureChangeNumber(_key: Uint8Array): number {
    if (this.revision === 0) this.revision = this.values.allocateChangeNumber(this.slot);
    return this.revision;
  }

  getRevision(_key: Uint8Array): number {
    return this.revision;
  }

  takeOrdinal(): number {
    return this.nextOrdinal++;
  }

  storeValue(key: Uint8Array, value: StoredValue, cause: StoreCause): void {
    this.values.storeValue(this.findSlot(key), key, value, cause);
  }

  removeValue(key: Uint8Array): void {
    this.values.removeValue(this.findSlot(key), key, 'del');
  }

  storeLease(key: Uint8Array, value: StoredValue | undefined): void {
    const { state, values } = this;
    const slot = this.findSlot(key);
    state.hasLevel4Records = true;
    state.leaseChanges.push({ slot, key, lease: value && decodeLease(value) });
    if (value !== undefined) {
      values.storeValue(slot, key, value, 'set');
      return;
    }
    const old = this.read(key);
    // The buckets are gone already, so there is no garbage to collect.
    const kept = new Set(old && [toMapKey(decodeLease(old).collectionId)]);
    values.removeValue(slot, key, 'del', kept);
  }

  *readBucket(leaseKey: Uint8Array, key: Uint8Array): ApplySteps<Uint8Array | undefined> {
    const { state } = this;
    const slot = this.findSlot(leaseKey);
    yield { kind: 'record', id: { ...state.getSlotInstance(slot), kind: KeyKind.element, key } };
    return state.get(slot, KeyKind.element, key);
  }

  storeBucket(leaseKey: Uint8Array, key: Uint8Array, stored: Uint8Array | undefined): void {
    const slot = this.findSlot(leaseKey);
    if (stored === undefined) this.state.remove(slot, KeyKind.element, key);
    else this.state.put(slot, KeyKind.element, key, stored);
  }
}

/** The `WriteStore` with which `apply` evaluates a one-phase commit on several slots of the shard. */
export class ShardStore extends SlotStore {
  private readonly keys: readonly Uint8Array[];
  private readonly slots: readonly Slot[];
  private readonly revisions = new Map<Slot, number>();
  /** The index of the key that was looked up last. */
  private cursor = 0;

  /** `slots` holds the slot of each of `keys`. */
  constructor(
    state: WorkingState,
    values: StoredValues,
    { keys, slots }: { readonly keys: readonly Uint8Array[]; readonly slots: readonly Slot[] },
    keepsLeases: boolean,
  ) {
    super(state, values, 0 as Slot, { keepsLeases });
    this.keys = keys;
    this.slots = slots;
  }

  override canReach(key: Uint8Array): boolean {
    return this.slots.includes(this.findSlot(key));
  }

  /**
   * A transaction's keys are looked up in order, so the slot is usually the known one at `cursor` or
   * the next. Only otherwise is it computed from the key.
   */
  override findSlot(key: Uint8Array): Slot {
    const { keys, cursor } = this;
    if (keys[cursor] !== key) this.cursor = keys[cursor + 1] === key ? cursor + 1 : 0;
    const known = keys[this.cursor] === key ? this.slots[this.cursor] : undefined;
    return known ?? this.state.findSlot(key);
  }

  override ensureChangeNumber(key: Uint8Array): number {
    const slot = this.findSlot(key);
    const revision = this.revisions.get(slot) ?? this.values.allocateChangeNumber(slot);
    this.revisions.set(slot, revision);
    return revision;
  }

  override getRevision(key: Uint8Array): number {
    return this.revisions.get(this.findSlot(key)) ?? 0;
  }
}

export function computeExpiry(logTimeMs: number, ttlMs: number): number {
  // Clamp the expiry: a number that cannot be decoded again would stop every replica.
  return ttlMs === 0 ? 0 : Math.min(logTimeMs + ttlMs, Number.MAX_SAFE_INTEGER);
}
