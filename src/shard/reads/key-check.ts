/**
 * Checks that a key has not changed between the start of a read and its result. A read
 * of several shards is atomic if this holds for all its keys. For example, if a slot's change number
 * was 7 at the start, a value with revision 8 fails the check.
 */
import type { Clock } from '../../runtime/clock.js';
import type { KeyValue } from '../apply/command.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isServing } from '../migration/slot-state.js';
import type { ReadResult } from './shard-reads.js';

/** Checks the value at `index`. Call this within the callback of a read on the same replica. */
export type KeyCheck = (result: ReadResult, index: number) => boolean;

/** Notes the state of a key's slot. Returns undefined if the key is locked or not served here. */
export function beginKeyCheck(
  machine: ShardMachine,
  clock: Clock,
  key: Uint8Array,
): KeyCheck | undefined {
  const slot = machine.findSlot(key);
  const state = machine.live.slotState(slot);
  if (!isServing(state) || machine.locks.coversKey(slot, key)) return undefined;
  const { change } = state;
  return ({ values, logTimeMs, positionsAt }, index) => {
    // A migration or a pin replaces the state object. A flush deletes before it counts the change.
    if (machine.live.slotState(slot) !== state || machine.isFlushing) return false;
    const value = values[index];
    if (value === undefined) {
      // A missing key has no revision, so its slot must be unchanged, and it must not have just expired.
      const [position] = positionsAt(index);
      return position?.revision === change && position.logTimeMs === 0;
    }
    const isDue = mayHaveExpired(value, logTimeMs, clock);
    return value.revision <= change && !isDue;
  };
}

/**
 * Returns true if a value that a read has returned may have expired since the shard's last log entry.
 * Only a job at the leader can then decide. A follower reports a `logTimeMs` of 0, because it
 * has no current log time, so the expiry is compared with the wall clock.
 */
export function mayHaveExpired(
  { expiresAtMs }: KeyValue,
  logTimeMs: number,
  clock: Clock,
): boolean {
  return expiresAtMs > 0 && expiresAtMs <= (logTimeMs || clock.wallMs());
}
