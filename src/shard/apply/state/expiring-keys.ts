/**
 * Counts a replica's keys that have a TTL, for INFO. The counts are derived data in memory, so they
 * need no stored format. Each batch reports its changes: for example, PERSIST subtracts one key.
 *
 * After a restart or a snapshot install, the slots that may have such keys are uncounted, until
 * shard/reads/key-counter.ts has read their expiry indexes.
 */
import { findDatabase } from '../../../slots/databases.js';
import type { Slot } from '../../../slots/slot.js';
import { isLeaseRecord, isStringWithoutExpiry, readExpiry } from '../codecs/value-codec.js';

export interface ExpiryTally {
  keys: number;
  /** The sum of the keys' expiry times. In milliseconds, it would be exact for only 5,000 keys. */
  dueSeconds: number;
}

export type TallyChange =
  | ({ readonly kind: 'add'; readonly slot: Slot; readonly database: number } & ExpiryTally)
  | { readonly kind: 'empty'; readonly slot: Slot };

/** Notes that a slot gains (`sign` 1) or loses (-1) a value record, if that has a TTL. */
export function tallyValue(
  changes: TallyChange[],
  slot: Slot,
  key: Uint8Array,
  stored: Uint8Array,
  sign: 1 | -1,
): void {
  const dueMs = isStringWithoutExpiry(stored) || isLeaseRecord(stored) ? 0 : readExpiry(stored);
  if (dueMs > 0) tallyExpiry(changes, slot, { key, dueMs }, sign);
}

/** Appends a change, or merges it into the last one if that is for the same slot and database. */
export function tallyExpiry(
  changes: TallyChange[],
  slot: Slot,
  { key, dueMs }: { readonly key: Uint8Array; readonly dueMs: number },
  sign: 1 | -1,
): void {
  const database = findDatabase(key);
  const dueSeconds = sign * Math.round(dueMs / 1000);
  const change = { kind: 'add', slot, database, keys: sign, dueSeconds } as const;
  const last = changes.at(-1);
  if (last?.kind === 'add' && last.slot === slot && last.database === database)
    addTo(last, change, 1);
  else changes.push(change);
}

function addTo(tally: ExpiryTally, { keys, dueSeconds }: ExpiryTally, sign: 1 | -1): void {
  tally.keys += sign * keys;
  tally.dueSeconds += sign * dueSeconds;
}

interface DatabaseTallies {
  readonly total: ExpiryTally;
  readonly bySlot: Map<Slot, ExpiryTally>;
}

export class ExpiringKeys {
  /** The slots whose tallies lack the keys that they had when the state was loaded. */
  readonly uncountedSlots = new Set<Slot>();
  private readonly databases = new Map<number, DatabaseTallies>();

  apply(changes: readonly TallyChange[]): void {
    for (const change of changes) {
      if (change.kind === 'add') this.add(change.slot, change.database, change);
      else {
        this.resetSlot(change.slot);
        this.uncountedSlots.delete(change.slot);
      }
    }
  }

  resetSlot(slot: Slot): void {
    for (const { total, bySlot } of this.databases.values()) {
      const tally = bySlot.get(slot);
      if (tally !== undefined) addTo(total, tally, -1);
      bySlot.delete(slot);
    }
  }

  /** Returns the tally of each database, without the given slots. */
  sumWithout(slots: readonly Slot[]): ReadonlyMap<number, ExpiryTally> {
    const sums = new Map<number, ExpiryTally>();
    for (const [database, { total, bySlot }] of this.databases) {
      const sum = { ...total };
      for (const tally of slots.flatMap((slot) => bySlot.get(slot) ?? [])) addTo(sum, tally, -1);
      if (sum.keys > 0) sums.set(database, sum);
    }
    return sums;
  }

  private add(slot: Slot, database: number, change: ExpiryTally): void {
    let tallies = this.databases.get(database);
    if (tallies === undefined) {
      tallies = { total: { keys: 0, dueSeconds: 0 }, bySlot: new Map() };
      this.databases.set(database, tallies);
    }
    addTo(tallies.total, change, 1);
    const tally = tallies.bySlot.get(slot);
    if (tally !== undefined) addTo(tally, change, 1);
    else tallies.bySlot.set(slot, { keys: change.keys, dueSeconds: change.dueSeconds });
  }
}
