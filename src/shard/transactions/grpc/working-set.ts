/**
 * The records that the gRPC writes of one round read and write. Each write sees those before it, and
 * the round's parts describe them all.
 */
import { KeyKind } from '../../../../storage/index.js';
import { toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { isReadStep, type ApplySteps } from '../../apply/apply-steps.js';
import { isExpired } from '../../apply/state/stored-values.js';
import type { Part, PartMutation, SessionResult } from '../../apply/transactions/part.js';
import {
  decodeSessionRecord,
  decodeValue,
  type SessionRecord,
  type StoredValue,
} from '../../apply/codecs/value-codec.js';
import type { SlotPosition } from '../../reads/slot-position.js';
import type { LoadedKey, RoundJob, RoundReader, SlotSnapshot } from '../job.js';

const stepsPerPause = 256;

/** What one write changes in one slot. */
export interface SlotChange {
  readonly writeSet: PartMutation[];
  sessionResult?: SessionResult;
}

/** The kinds of records other than values that a write may read from a key's slot. */
type OtherKind = typeof KeyKind.element | typeof KeyKind.session;

interface SlotRecords {
  readonly snapshot: SlotSnapshot;
  readonly readSet: { readonly key: Uint8Array; readonly revision: number }[];
  readonly changes: SlotChange[];
  /** The latest expiry of a key that was read as absent. */
  expiredAtMs: number;
}

export class WorkingSet {
  readonly reader: RoundReader;
  private readonly slots = new Map<Slot, SlotRecords>();
  /** The keys that were loaded without their content. */
  private readonly heads = new Map<string, LoadedKey>();
  /** The values that were read, or written since. */
  private readonly values = new Map<string, StoredValue | undefined>();
  private readonly otherRecords = new Map<string, Uint8Array | undefined>();
  /** The session records that were read, or written since. Each is decoded once per round. */
  private readonly sessions = new Map<string, SessionRecord | undefined>();
  /** The loads of `otherRecords`, which the writes of one client share. */
  private readonly loads = new Map<string, Promise<void>>();

  constructor(reader: RoundReader) {
    this.reader = reader;
  }

  isLoaded(key: Uint8Array): boolean {
    return this.reader.find(key) !== undefined || this.heads.has(toMapKey(key));
  }

  /** Reserves the slots of undeclared keys. Their values will have no content. */
  async loadHeads(keys: readonly Uint8Array[], job: RoundJob): Promise<void> {
    const missing = keys.filter((key) => !this.isLoaded(key));
    if (missing.length === 0) return;
    const loaded = await this.reader.loadHeads(missing, job);
    for (const [n, key] of missing.entries()) {
      const head = loaded[n];
      if (head !== undefined) this.heads.set(toMapKey(key), head);
    }
  }

  /** Loads a record from the slot of `key`. */
  async loadRecord(key: Uint8Array, recordKind: OtherKind, recordKey: Uint8Array): Promise<void> {
    const name = this.nameRecord(key, recordKind, recordKey);
    if (this.otherRecords.has(name)) return;
    const query = { kind: 'record', recordKind, key: recordKey } as const;
    const load = async (): Promise<void> => {
      const { record } = await this.getSlot(key).query(query);
      this.otherRecords.set(name, record);
    };
    if (!this.loads.has(name)) this.loads.set(name, load());
    await this.loads.get(name);
  }

  getRecord(key: Uint8Array, kind: OtherKind, recordKey: Uint8Array): Uint8Array | undefined {
    const name = this.nameRecord(key, kind, recordKey);
    if (!this.otherRecords.has(name)) throw new Error('a write reads a record that is not loaded');
    // The record is validated through its slot's change number, so the slot needs a part.
    this.read(key);
    return this.otherRecords.get(name);
  }

  setRecord(
    key: Uint8Array,
    kind: OtherKind,
    recordKey: Uint8Array,
    record: Uint8Array | undefined,
  ): void {
    this.otherRecords.set(this.nameRecord(key, kind, recordKey), record);
  }

  /** Returns a client's session record in the slot of `key`. */
  getSession(key: Uint8Array, clientId: Uint8Array): SessionRecord | undefined {
    const stored = this.getRecord(key, KeyKind.session, clientId);
    const name = this.nameRecord(key, KeyKind.session, clientId);
    if (!this.sessions.has(name)) this.sessions.set(name, stored && decodeSessionRecord(stored));
    return this.sessions.get(name);
  }

  setSession(key: Uint8Array, clientId: Uint8Array, record: SessionRecord): void {
    this.sessions.set(this.nameRecord(key, KeyKind.session, clientId), record);
  }

  getSlot(key: Uint8Array): SlotSnapshot {
    return this.find(key).slot;
  }

  /** Returns the value of a key, or undefined if it is absent or expired on its own shard. */
  read(key: Uint8Array): StoredValue | undefined {
    const name = toMapKey(key);
    if (this.values.has(name)) return this.values.get(name);
    const { slot, record } = this.find(key);
    const records = this.enlist(slot);
    let value = record && decodeValue(record);
    if (value !== undefined && isExpired(value, slot.time.logMs)) {
      records.expiredAtMs = Math.max(records.expiredAtMs, value.expiresAtMs);
      value = undefined;
    }
    records.readSet.push({ key, revision: value?.revision ?? 0 });
    this.values.set(name, value);
    return value;
  }

  write(key: Uint8Array, value: StoredValue | undefined): void {
    this.values.set(toMapKey(key), value);
  }

  /** Allocates the next change number of a key's slot. The caller must not leave the change empty. */
  beginChange(key: Uint8Array): SlotChange {
    const change = { writeSet: [] };
    this.enlist(this.getSlot(key)).changes.push(change);
    return change;
  }

  getChangeNumber(key: Uint8Array): number {
    const { slot, change } = this.getSlot(key);
    return change + (this.slots.get(slot)?.changes.length ?? 0);
  }

  /**
   * Returns the positions of the keys' slots after the round, for a session token. The
   * shards' clocks differ, so a position has only a time that its own shard has validated.
   */
  listPositions(keys: readonly Uint8Array[]): readonly SlotPosition[] {
    const keysBySlot = new Map(keys.map((key) => [this.getSlot(key).slot, key]));
    return [...keysBySlot.values()].flatMap((key) => {
      const { slot, epoch, pinStart } = this.getSlot(key);
      const logTimeMs = this.slots.get(slot)?.expiredAtMs ?? 0;
      const position = { slot, epoch, revision: this.getChangeNumber(key), logTimeMs };
      return pinStart === undefined ? [position] : [position, pinStart];
    });
  }

  listParts(): readonly Part[] {
    return Array.from(this.slots.values(), ({ snapshot: { slot, change }, readSet, changes }) => ({
      slot,
      change,
      readSet,
      changes,
    }));
  }

  /** Runs the steps without loading their keys, because those are already in memory. */
  async runSteps<T>(steps: ApplySteps<T>): Promise<T> {
    for (let count = 1; ; count++) {
      if (count % stepsPerPause === 0) await this.reader.pause();
      const step = steps.next();
      if (step.done === true) return step.value;
      if (isReadStep(step.value)) await step.value.finished;
    }
  }

  private find(key: Uint8Array): LoadedKey {
    const found = this.reader.find(key) ?? this.heads.get(toMapKey(key));
    if (found === undefined) throw new Error('a write reads a key that is not loaded');
    return found;
  }

  /** Returns the slot's records. The first call adds the slot to the round's parts. */
  private enlist(snapshot: SlotSnapshot): SlotRecords {
    let records = this.slots.get(snapshot.slot);
    if (records === undefined) {
      records = { snapshot, readSet: [], changes: [], expiredAtMs: 0 };
      this.slots.set(snapshot.slot, records);
    }
    return records;
  }

  private nameRecord(key: Uint8Array, kind: OtherKind, recordKey: Uint8Array): string {
    return `${this.getSlot(key).slot} ${kind} ${toMapKey(recordKey)}`;
  }
}
