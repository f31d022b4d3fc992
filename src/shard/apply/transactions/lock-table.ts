/** The rounds that a shard has prepared, and the slots that they have locked (rule T2). */
import type { Slot } from '../../../slots/slot.js';
import { TransientMap } from '../../../transient-map.js';
import { toMapKey } from '../../values/packed.js';
import { formatRoundId, listWrittenKeys, type Prepare, type RoundId } from './part.js';

export interface PreparedRound extends Prepare {
  /** The log time at which the parts were validated. */
  readonly preparedAtMs: number;
  /** The size of the stored record. */
  readonly bytes: number;
}

/** A read-only view of a lock table. */
export type Locks = Readonly<Omit<LockTable, 'lock' | 'unlock' | 'clear'>>;

export class LockTable {
  /** The number of locked slots. */
  size = 0;
  /** The stored size of all prepared parts. */
  bytes = 0;
  private readonly bySlot = new TransientMap<Slot, PreparedRound>();
  private readonly byRound = new TransientMap<string, PreparedRound>();

  has(slot: Slot): boolean {
    return this.size > 0 && this.bySlot.has(slot);
  }

  /** Returns the round that has locked a slot. */
  get(slot: Slot): PreparedRound | undefined {
    return this.size > 0 ? this.bySlot.get(slot) : undefined;
  }

  /** Returns whether a key is in the footprint of its slot's lock, so that a read of it must wait. */
  coversKey(slot: Slot, key: Uint8Array): boolean {
    const part = this.get(slot)?.parts.find((each) => each.slot === slot);
    if (part === undefined) return false;
    const keys = [...part.readSet.map((read) => read.key), ...listWrittenKeys([part])];
    return keys.map(toMapKey).includes(toMapKey(key));
  }

  find(round: RoundId): PreparedRound | undefined {
    return this.byRound.get(formatRoundId(round));
  }

  /** Lists the prepared rounds, oldest first. */
  rounds(): IterableIterator<PreparedRound> {
    return this.byRound.values();
  }

  lock(prepared: PreparedRound): void {
    this.byRound.set(formatRoundId(prepared.round), prepared);
    for (const { slot } of prepared.parts) this.bySlot.set(slot, prepared);
    this.size = this.bySlot.size;
    this.bytes += prepared.bytes;
  }

  unlock(prepared: PreparedRound): void {
    this.byRound.delete(formatRoundId(prepared.round));
    for (const { slot } of prepared.parts) this.bySlot.delete(slot);
    this.size = this.bySlot.size;
    this.bytes -= prepared.bytes;
  }

  clear(): void {
    for (const prepared of this.rounds()) this.unlock(prepared);
  }
}
