/**
 * Tracks how much of each slot's checksum comes from its session records, which backups omit. The slot's
 * checksum less this share is its *content checksum*, against which a restore point is verified.
 *
 * The share is kept in memory only, so no stored format has it. A slot gets a tally when a backup's snapshot
 * first includes it, and one scan of that snapshot finds the share at that time. From then on, `apply`
 * adds the session records that it writes, and subtracts those that it replaces.
 */
import type { Slot } from '../../../slots/slot.js';
import { addChecksum, subtractChecksum } from '../codecs/content-checksum.js';

export interface SessionTally {
  /** The share when the tally began. It is 'unreadable' if the scan has met a bad block. */
  initial: number | 'unknown' | 'unreadable';
  /** The amount by which the share has changed since then. */
  drift: number;
}

export class SessionChecksums {
  private readonly tallies = new Map<Slot, SessionTally>();

  /** Returns the slot's tally, which later writes keep changing. */
  track(slot: Slot): SessionTally {
    const tally = this.tallies.get(slot) ?? { initial: 'unknown', drift: 0 };
    this.tallies.set(slot, tally);
    return tally;
  }

  add(slot: Slot, recordChecksum: number): void {
    const tally = this.tallies.get(slot);
    if (tally !== undefined) tally.drift = addChecksum(tally.drift, recordChecksum);
  }

  subtract(slot: Slot, recordChecksum: number): void {
    const tally = this.tallies.get(slot);
    if (tally !== undefined) tally.drift = subtractChecksum(tally.drift, recordChecksum);
  }

  /** Whatever changes a slot's session records without `add` and `subtract` must call this. */
  forget(slot: Slot): void {
    this.tallies.delete(slot);
  }

  clear(): void {
    this.tallies.clear();
  }
}
