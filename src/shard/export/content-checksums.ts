/**
 * Derives the content checksum of each slot in a shard's snapshot: the checksum of the records that a
 * backup would hold. It comes from the totals that `apply` maintains, and so is independent of the key journal.
 *
 * Example: a slot with the checksum 12, whose session records add up to 5, has the content checksum 7.
 */
import { isStateDamaged, type EngineScan } from '../../../storage/index.js';
import type { Slot } from '../../slots/slot.js';
import { addChecksum, subtractChecksum } from '../apply/codecs/content-checksum.js';
import type { SessionChecksums, SessionTally } from '../apply/sessions/session-checksums.js';
import type { SlotState } from '../migration/slot-state.js';
import { sumSessions, type SessionCursor } from './session-scan.js';

/** One step of the scan covers at most this many slots, which bounds its time if they have no sessions. */
const slotsPerStepMax = 256;

interface TalliedSlot {
  readonly slot: Slot;
  readonly instance: number;
  readonly tally: SessionTally;
  /**
   * By how much the checksum of the slot's session records had changed, since its tally began, when the
   * snapshot was taken.
   */
  readonly drift: number;
}

export class ContentChecksums {
  private readonly states: ReadonlyMap<Slot, SlotState>;
  private readonly tallied = new Map<Slot, TalliedSlot>();

  /** No command may have been applied since `states` were copied. */
  constructor(states: ReadonlyMap<Slot, SlotState>, sessions: SessionChecksums) {
    this.states = states;
    for (const [slot, { expiring, instance }] of states) {
      // Every session record has an expiry, so the other slots have none.
      if (!expiring) continue;
      const tally = sessions.track(slot);
      this.tallied.set(slot, { slot, instance, tally, drift: tally.drift });
    }
  }

  /**
   * Reads the session records of the slots that no earlier snapshot has scanned. Once `hasTime`
   * returns false, it leaves the slots that it has not begun to a later snapshot.
   */
  async scanSessions(scan: EngineScan, prefix: Uint8Array, hasTime: () => boolean): Promise<void> {
    const unknown = [...this.tallied.values()].filter(({ tally }) => tally.initial === 'unknown');
    let cursor: SessionCursor | undefined;
    while (unknown.length > 0) {
      const isLate = !hasTime();
      if (isLate && cursor === undefined) return;
      const step = unknown.slice(0, isLate ? 1 : slotsPerStepMax);
      const slots = step.map(({ slot, instance }) => ({ slot, instance }));
      const sums = await scan
        .run(sumSessions, { prefix, slots, cursor })
        .catch((error: unknown) => {
          // Restore points do not need these records, so a bad block must not fail the next snapshot too.
          if (isStateDamaged(error)) for (const { tally } of step) tally.initial = 'unreadable';
          throw error;
        });
      for (const [n, { tally, drift }] of unknown.splice(0, sums.checksums.length).entries())
        tally.initial = subtractChecksum(sums.checksums[n] ?? 0, drift);
      cursor = sums.cursor;
    }
  }

  /** Returns undefined if the slot's session records have not been scanned. */
  find(slot: Slot): number | undefined {
    const checksum = this.states.get(slot)?.checksum ?? 0;
    const tallied = this.tallied.get(slot);
    if (tallied === undefined) return checksum;
    const { initial } = tallied.tally;
    if (typeof initial !== 'number') return undefined;
    return subtractChecksum(checksum, addChecksum(initial, tallied.drift));
  }
}
