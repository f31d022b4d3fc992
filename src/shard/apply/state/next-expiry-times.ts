/** Tells the expiry sweep which slots to read, and when. */
import type { Slot } from '../../../slots/slot.js';
import type { DueRecord } from '../codecs/command-codec.js';

/**
 * An expired session only takes space, so its removal can wait. A busy client has a session in every
 * slot, and checking them all when they fall due would take seconds of CPU time in one burst. So
 * slots form this many groups, and one group's sessions are swept each second.
 */
const sessionSweepGroups = 128;
export const sessionSweepPeriodMs = sessionSweepGroups * 1000;

interface NextExpiry {
  /** No entry of the slot's expiry index is due before this time. */
  readonly dueMs: number;
  /** The log time at which the sweep must read the slot. */
  readonly sweepAtMs: number;
}

/**
 * Tracks a lower bound for the next expiry in each slot: a time may be too early, never too late.
 *
 * To refresh a bound, call `remove` *before* opening the engine snapshot, then `lowerTo` with the
 * time found in the index. A concurrent write lowers the bound itself once it is in the engine, so
 * its time is not lost.
 */
export class NextExpiryTimes {
  private readonly nextBySlot = new Map<Slot, NextExpiry>();
  /** Called whenever the time of a slot's sweep is first set or lowered. */
  onEarlierTime: (sweepAtMs: number) => void = () => undefined;

  /** Records an index entry. A session waits for the next sweep of its slot's group. */
  add(slot: Slot, { kind, dueMs }: Pick<DueRecord, 'kind' | 'dueMs'>): void {
    this.lowerTo(slot, dueMs, kind === 'session' ? findSessionSweepMs(slot, dueMs) : dueMs);
  }

  lowerTo(slot: Slot, dueMs: number, sweepAtMs = dueMs): void {
    const known = this.nextBySlot.get(slot) ?? never;
    if (dueMs >= known.dueMs && sweepAtMs >= known.sweepAtMs) return;
    this.nextBySlot.set(slot, {
      dueMs: Math.min(dueMs, known.dueMs),
      sweepAtMs: Math.min(sweepAtMs, known.sweepAtMs),
    });
    if (sweepAtMs < known.sweepAtMs) this.onEarlierTime(sweepAtMs);
  }

  mergeFrom(other: NextExpiryTimes): void {
    for (const [slot, { dueMs, sweepAtMs }] of other.nextBySlot)
      this.lowerTo(slot, dueMs, sweepAtMs);
  }

  /** Removes a slot's bound and returns it, or 0 if there was none. */
  remove(slot: Slot): number {
    const dueMs = this.nextBySlot.get(slot)?.dueMs ?? 0;
    this.nextBySlot.delete(slot);
    return dueMs;
  }

  /** Lists the slots that must be swept by `logTimeMs`. */
  listSlotsDueBy(logTimeMs: number): readonly Slot[] {
    const slots: Slot[] = [];
    this.nextBySlot.forEach(({ sweepAtMs }, slot) => {
      if (sweepAtMs <= logTimeMs) slots.push(slot);
    });
    return slots;
  }

  /** The time of the next sweep of any slot, or Infinity if no expiry is scheduled. */
  get earliestMs(): number {
    let earliest = Number.POSITIVE_INFINITY;
    for (const { sweepAtMs } of this.nextBySlot.values()) earliest = Math.min(earliest, sweepAtMs);
    return earliest;
  }

  clear(): void {
    this.nextBySlot.clear();
  }
}

const never: NextExpiry = { dueMs: Number.POSITIVE_INFINITY, sweepAtMs: Number.POSITIVE_INFINITY };

/** Returns the first time from `dueMs` on at which the sessions of the slot's group are swept. */
function findSessionSweepMs(slot: Slot, dueMs: number): number {
  const offsetMs = (slot % sessionSweepGroups) * 1000;
  return Math.ceil((dueMs - offsetMs) / sessionSweepPeriodMs) * sessionSweepPeriodMs + offsetMs;
}
